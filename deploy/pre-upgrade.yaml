# Installs the new CNI plugin on every node before an upgrade from v0.1.0, whose plugin makes the Node NotReady under
# containerd 2 while its agent is being replaced. `helm upgrade` does this automatically. With kubectl, kustomize or Argo CD,
# use the image and the cni-bin path of your installation here, and run these commands before you upgrade:
#   kubectl apply -f pre-upgrade.yaml
#   kubectl -n kith-system rollout status daemonset/kith-pre-upgrade
#   kubectl delete -f pre-upgrade.yaml
# `make generate` builds deploy/pre-upgrade.yaml from deploy/test/testdata/pre-upgrade.tpl and the chart's helpers.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith-pre-upgrade
  namespace: kith-system
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kith-pre-upgrade
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kith-pre-upgrade
    spec:
      serviceAccountName: kith
      # Only the agent container mounts a service account token.
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 5
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        # Allows access to host paths where SELinux is enforcing.
        seLinuxOptions:
          type: spc_t
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: install-cni
          image: ghcr.io/kithnet/kith:v0.9.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent, install-cni]
          args: [--config=/etc/kith/kith.yaml]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # Root may not own the directory, for example with Kubespray.
              add: [DAC_OVERRIDE]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: cni-bin, mountPath: "/opt/cni/bin" }
            - {name: install-record, mountPath: /var/lib/kith-install}
      containers:
        - name: wait
          image: ghcr.io/kithnet/kith:v0.9.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent, install-cni]
          args: [--wait, --config=/etc/kith/kith.yaml]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # Root may not own the directory, for example with Kubespray.
              add: [DAC_OVERRIDE]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: cni-bin, mountPath: "/opt/cni/bin" }
            - {name: install-record, mountPath: /var/lib/kith-install}
      volumes:
        - name: config
          configMap:
            name: kith
        - name: cni-bin
          hostPath: {path: "/opt/cni/bin", type: DirectoryOrCreate}
        - name: install-record
          hostPath: {path: /var/lib/kith-install, type: DirectoryOrCreate}
