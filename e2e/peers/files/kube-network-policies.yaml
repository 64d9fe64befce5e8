# Runs kube-network-policies for NetworkPolicy only, under the names and labels of a real installation.
apiVersion: v1
kind: ServiceAccount
metadata: {name: kube-network-policies, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kube-network-policies}
rules:
- {apiGroups: [""], resources: [namespaces, pods], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kube-network-policies}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kube-network-policies}
subjects: [{kind: ServiceAccount, name: kube-network-policies, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kube-network-policies
  namespace: kube-system
  labels: {app: kube-network-policies, k8s-app: kube-network-policies, tier: node}
spec:
  selector: {matchLabels: {app: kube-network-policies}}
  template:
    metadata: {labels: {app: kube-network-policies, k8s-app: kube-network-policies, tier: node}}
    spec:
      serviceAccountName: kube-network-policies
      hostNetwork: true
      tolerations: [{operator: Exists}]
      containers:
      - name: kube-network-policies
        image: kube-network-policies
        # ensureNFQueue uses the same queue number.
        command: [/bin/netpol, --nfqueue-id=98, --hostname-override=$(NODE_NAME)]
        env: [{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        resources: {requests: {cpu: 100m, memory: 50Mi}}
        # The agent learns a new pod's IPs through the runtime's NRI socket, and from the pod's network namespace.
        volumeMounts:
        - {name: nri, mountPath: /var/run/nri}
        - {name: netns, mountPath: /var/run/netns, mountPropagation: HostToContainer}
      volumes:
      - {name: nri, hostPath: {path: /var/run/nri}}
      - {name: netns, hostPath: {path: /var/run/netns}}
