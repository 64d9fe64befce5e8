{{- if and (dig "standby" true (.Values.userspaceWireGuard | default dict)) (ne ((.Values.config.wireguard).implementation | default "auto") "kernel") }}
# A second wireguard-go process on each node, which takes over the tunnel while the agent's pod is replaced. It is idle if
# the kernel has WireGuard.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith-wireguard
  namespace: {{ include "kith.namespace" . }}
  labels:
    {{- include "kith.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kith-wireguard
  # The new pod starts before the old one stops, so a node has a process even while both DaemonSets roll.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kith-wireguard
        app.kubernetes.io/instance: {{ .Release.Name }}
      annotations:
        checksum/config: {{ include "kith.config" . | sha256sum }}
    spec:
      {{- include "kith.podSettings" . | nindent 6 }}
      containers:
        {{- include "kith.wireguardContainer" . | nindent 8 }}
          # Only a delay, not a health check: keeps the old pod until this container has run for three seconds. With
          # minReadySeconds instead, a surge rollout can stall: the DaemonSet controller loses its timer when it retries a sync.
          startupProbe:
            exec:
              command: [/kith-wireguard, --help]
            initialDelaySeconds: 3
            periodSeconds: 1
            timeoutSeconds: 10
            failureThreshold: 60
      volumes:
        - name: config
          configMap:
            name: kith
        - name: wireguard
          hostPath: {path: {{ printf "%s/wireguard" (include "kith.runDir" .) | quote }}, type: DirectoryOrCreate}
        - name: tun
          hostPath: {path: /dev/net, type: DirectoryOrCreate}
{{- end }}
