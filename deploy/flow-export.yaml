# A patch for the DaemonSet kith that adds the container for flows.export (docs/operations/flows.md). Helm and the CLI add it
# automatically. With kubectl or kustomize, use the image of your installation here.
#   kubectl -n kith-system patch daemonset kith --patch-file flow-export.yaml
# `make generate` builds deploy/flow-export.yaml from deploy/test/testdata/flow-export.tpl and the chart's helpers.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith
  namespace: kith-system
spec:
  template:
    spec:
      containers:
        - name: agent
          volumeMounts:
            - {name: flow-export, mountPath: /flow-export}
        # Listed to keep the order of the containers.
        - name: wireguard
        - name: flows
          image: ghcr.io/kithnet/kith:v0.10.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent, export-flows]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: flow-export, mountPath: /flow-export}
      volumes:
        - {name: flow-export, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
