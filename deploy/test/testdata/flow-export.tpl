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
            - {{ include "kith.flowExportMount" . }}
        # Listed to keep the order of the containers.
        - name: wireguard
        {{- include "kith.flowExportContainer" . | nindent 8 }}
      volumes:
        - {{ include "kith.flowExportVolume" . }}
