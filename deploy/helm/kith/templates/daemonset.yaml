{{- $namespace := include "kith.namespace" . -}}
{{- $healthPort := (.Values.config.health).port | default 7949 }}
{{- range dig "spec" "template" "spec" "volumes" list (lookup "apps/v1" "DaemonSet" $namespace "kith") }}
{{- if and (eq .name "state") .hostPath }}
{{- $wanted := include "kith.stateDir" $ }}
{{- if ne .hostPath.path $wanted }}
{{- fail (printf "config.stateDir would change from %s to %s, which cuts off every running pod: keep the value, or see \"Move the state directory\" in docs/reference/configuration.md" .hostPath.path $wanted) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith
  namespace: {{ $namespace }}
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kith
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: {{ .Values.maxUnavailable }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kith
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/version: {{ include "kith.labelValue" .Chart.AppVersion }}
      annotations:
        kubectl.kubernetes.io/default-container: agent
        # Restarts the pods when the configuration changes.
        checksum/config: {{ include "kith.config" . | sha256sum }}
    spec:
      {{- include "kith.podSettings" . | nindent 6 }}
      initContainers:
        # Copies the CNI plugins to the host, replacing each file atomically, and installs the systemd unit of boot protection.
        - name: install-cni
          image: {{ include "kith.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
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
            - {name: cni-bin, mountPath: {{ include "kith.binDir" . | quote }} }
            - {name: install-record, mountPath: /var/lib/kith-install}
            - {name: etc, mountPath: /host/etc}
      containers:
        - name: agent
          image: {{ include "kith.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/kith-agent]
          args: [--config=/etc/kith/kith.yaml, --proc-sys=/host/proc/sys]
          # Shows why an agent refuses to start even if its log cannot be read.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}
            - name: POD_NAME
              valueFrom:
                fieldRef: {apiVersion: v1, fieldPath: metadata.name}
            - name: POD_UID
              valueFrom:
                fieldRef: {apiVersion: v1, fieldPath: metadata.uid}
            - name: KITH_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef: {containerName: agent, resource: limits.memory, divisor: "0"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # NET_ADMIN: nftables, WireGuard, addresses and routes. SYS_ADMIN: entering a pod's network namespace, and writing to sysfs.
              # NET_RAW: delivering delayed DNS responses. DAC_OVERRIDE: writing to a CNI directory that root does not own.
              # NET_BROADCAST: netlink notifications from the pods' network namespaces.
              add: [DAC_OVERRIDE, NET_ADMIN, NET_BROADCAST, NET_RAW, SYS_ADMIN]
          {{- with include "kith.metricsPort" . }}
          ports:
            - {name: metrics, containerPort: {{ . }}}
          {{- end }}
          # Ready means: this node enforces every policy it knows and can start pods.
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: {{ $healthPort }}, path: /readyz}
            # A failed probe causes a Warning Event. The agent opens its port during the delay, and then responds once it is ready.
            initialDelaySeconds: 2
            periodSeconds: 5
            timeoutSeconds: 10
          # Checks only that the agent responds. Kernel rules and routes keep working while it restarts.
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: {{ $healthPort }}, path: /livez}
            initialDelaySeconds: 30
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 3
          resources:
            {{- toYaml .Values.resources.agent | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: cni-conf, mountPath: {{ include "kith.confDir" . | quote }} }
            - {name: state, mountPath: {{ include "kith.stateDir" . | quote }} }
            - {name: run, mountPath: {{ include "kith.runDir" . | quote }} }
            - {name: wireguard, mountPath: /var/run/wireguard}
            - {name: install-record, mountPath: /var/lib/kith-install}
            - {name: cni-cache, mountPath: /host/var/lib/cni, readOnly: true}
            # The runtime mounts pods' network namespaces here after the agent has started, and may use either path.
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: netns, mountPath: /var/run/netns, mountPropagation: HostToContainer}
            # /proc/sys is read-only in a container, so its per-network-namespace part is mounted writable.
            - {name: sysctl, mountPath: /host/proc/sys/net}
            {{- if include "kith.exportsFlows" . }}
            - {{ include "kith.flowExportMount" . }}
            {{- end }}
        # wireguard-go runs in a separate container, so that an agent restart does not interrupt the tunnel.
        {{- include "kith.wireguardContainer" . | nindent 8 }}
        {{- if include "kith.exportsFlows" . }}
        # Prints the flow records, so that they do not displace the agent's log.
        {{- include "kith.flowExportContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: kith
        - name: token
          projected:
            sources:
              - serviceAccountToken:
                  path: token
                  expirationSeconds: 3607
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - {key: ca.crt, path: ca.crt}
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}
        - name: cni-bin
          hostPath: {path: {{ include "kith.binDir" . | quote }}, type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: {{ include "kith.confDir" . | quote }}, type: DirectoryOrCreate}
        - name: state
          hostPath: {path: {{ include "kith.stateDir" . | quote }}, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: {{ include "kith.runDir" . | quote }}, type: DirectoryOrCreate}
        - name: wireguard
          hostPath: {path: {{ printf "%s/wireguard" (include "kith.runDir" .) | quote }}, type: DirectoryOrCreate}
        # Lists the directories that Kith has used on the node. Its path is fixed, so that it is found without the configuration.
        - name: install-record
          hostPath: {path: /var/lib/kith-install, type: DirectoryOrCreate}
        # Only install-cni mounts this. A mount of /etc/systemd/system would stop the pod on hosts that lack the directory and have
        # a read-only /etc, such as Talos.
        - name: etc
          hostPath: {path: /etc, type: Directory}
        # The runtime's record of each pod's network, from which the agent rebuilds a damaged IPAM journal.
        - name: cni-cache
          hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}
        - name: netns
          hostPath: {path: /run/netns, type: DirectoryOrCreate}
        - name: sysctl
          hostPath: {path: /proc/sys/net, type: Directory}
        - name: tun
          hostPath: {path: /dev/net, type: DirectoryOrCreate}
        {{- if include "kith.exportsFlows" . }}
        - {{ include "kith.flowExportVolume" . }}
        {{- end }}
