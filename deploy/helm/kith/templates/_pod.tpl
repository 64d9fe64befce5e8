{{- /* Parts that several pods share. */ -}}

{{- define "kith.podSettings" -}}
serviceAccountName: kith
# Only the agent container mounts a service account token.
automountServiceAccountToken: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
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
{{- end }}

{{- define "kith.wireguardContainer" -}}
- name: wireguard
  image: {{ include "kith.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command: [/kith-wireguard]
  args: [--config=/etc/kith/kith.yaml]
  env:
    - name: KITH_MEMORY_LIMIT
      valueFrom:
        resourceFieldRef: {containerName: wireguard, resource: limits.memory, divisor: "0"}
  securityContext:
    {{- if (.Values.userspaceWireGuard).privileged }}
    privileged: true
    {{- else }}
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities:
      drop: [ALL]
      add: [NET_ADMIN]
    {{- end }}
  resources:
    {{- $resources := deepCopy (.Values.resources.wireguard | default dict) }}
    {{- $isIdle := eq (toString (.Values.config.wireguard).implementation) "kernel" }}
    {{- if and $isIdle (eq (toString ($resources.requests).cpu) "50m") }}
    {{- $_ := set $resources.requests "cpu" "1m" }}
    {{- end }}
    {{- toYaml $resources | nindent 4 }}
  volumeMounts:
    - {name: config, mountPath: /etc/kith, readOnly: true}
    - {name: wireguard, mountPath: /var/run/wireguard}
    # Mounts the directory, not the device, so that the pod also starts on nodes without TUN.
    - {name: tun, mountPath: /dev/net, readOnly: true}
{{- end }}

{{- /* Not empty if flows.export is on. */ -}}
{{- define "kith.exportsFlows" -}}{{ if has (toString (.Values.config.flows).export) (list "denied" "all") }}true{{ end }}{{- end }}

{{- /* The volume for the socket between the agent and the container that prints its flow records. */ -}}
{{- define "kith.flowExportVolume" -}}{name: flow-export, emptyDir: {medium: Memory, sizeLimit: 1Mi}}{{- end }}
{{- define "kith.flowExportMount" -}}{name: flow-export, mountPath: /flow-export}{{- end }}

{{- define "kith.flowExportContainer" -}}
- name: flows
  image: {{ include "kith.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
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
    - {{ include "kith.flowExportMount" . }}
{{- end }}
