{{- /*
`helm upgrade --reuse-values` replaces values.yaml with that of the installed chart. A template must therefore work when a value
that the first release did not have is absent, and the schema must not require it.
*/ -}}

{{- /* A valid label value. Flux appends +REVISION to chart versions. */ -}}
{{- define "kith.labelValue" -}}{{ . | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}{{- end }}

{{- define "kith.labels" -}}
helm.sh/chart: {{ include "kith.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version) }}
app.kubernetes.io/name: kith
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ include "kith.labelValue" .Chart.AppVersion }}
app.kubernetes.io/component: cni
app.kubernetes.io/part-of: kith
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* Annotations for an object whose deletion would also delete users' objects. */ -}}
{{- define "kith.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}

{{- /* Takes a list of the root context and a lookup result. Not empty if this release owns the object. */ -}}
{{- define "kith.owns" -}}
{{- $release := (first .).Release -}}
{{- $annotations := dig "metadata" "annotations" dict (last . | default dict) -}}
{{- if and (eq (get $annotations "meta.helm.sh/release-name") $release.Name) (eq (get $annotations "meta.helm.sh/release-namespace") $release.Namespace) -}}
true
{{- end -}}
{{- end }}

{{- /* The agents' namespace. The first chart used kith-system regardless of the release's namespace. Such agents stay there:
moving them would restart all nodes at once and lose the gossip key. */ -}}
{{- define "kith.namespace" -}}
{{- if .Values.namespaceOverride -}}
{{ .Values.namespaceOverride }}
{{- else if include "kith.owns" (list . (lookup "apps/v1" "DaemonSet" "kith-system" "kith")) -}}
kith-system
{{- else -}}
{{ .Release.Namespace }}
{{- end -}}
{{- end }}

{{- define "kith.image" -}}
{{- with .Values.image -}}
{{- /* --reuse-values carries over the default of charts up to 0.2.0, a repository to which no release is pushed. */ -}}
{{ eq .repository "docker.io/kithnet/kith" | ternary "ghcr.io/kithnet/kith" .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end }}

{{- /* Host directories. */ -}}
{{- define "kith.binDir" -}}{{ (.Values.config.cni).binDir | default "/opt/cni/bin" }}{{- end }}
{{- define "kith.confDir" -}}{{ (.Values.config.cni).confDir | default "/etc/cni/net.d" }}{{- end }}
{{- define "kith.stateDir" -}}{{ .Values.config.stateDir | default "/var/lib/kith" }}{{- end }}
{{- define "kith.runDir" -}}{{ .Values.config.runDir | default "/run/kith" }}{{- end }}

{{- /* The port of metrics.address, or empty if it is off. */ -}}
{{- define "kith.metricsPort" -}}{{ regexFind "[0-9]+$" ((.Values.config.metrics).address | default "off") }}{{- end }}

{{- /* The agent's configuration: every key as a comment, followed by the keys set in the values. */ -}}
{{- define "kith.config" -}}
{{- $text := .Files.Get "files/kith.yaml" | trim | replace "kith-system" (include "kith.namespace" .) -}}
{{- range $key, $path := dict "binDir" (include "kith.binDir" .) "confDir" (include "kith.confDir" .) "stateDir" (include "kith.stateDir" .) "runDir" (include "kith.runDir" .) -}}
{{- $text = regexReplaceAll (printf "(?m)^( *)#%s: .*$" $key) $text (printf "${1}#%s: %s" $key $path) -}}
{{- end -}}
{{- /* Helm reads YAML 1.1, in which an unquoted off is false. */ -}}
{{- $config := deepCopy .Values.config -}}
{{- range list "wireguard.rotation" "metrics.address" "connections.newPerSecond" "connections.resetAfter" "flows.memoryMiB" "flows.export" -}}
{{- $path := splitList "." . -}}
{{- $section := get $config (first $path) | default dict -}}
{{- if kindIs "bool" (get $section (last $path)) }}{{ $_ := set $section (last $path) "off" }}{{ end -}}
{{- end -}}
{{- regexReplaceAll "(?m)^ +$" ($text | indent 4) "" }}
{{- with $config }}

{{ toYaml . | indent 4 }}
{{- end }}
{{- end }}

{{- /* Takes a list of the root context and a name. Starts a policy, whose spec must follow. */ -}}
{{- define "kith.guardPolicy" -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ index . 1 }}
  labels:
    {{- include "kith.labels" (first .) | nindent 4 }}
{{- end }}

{{- /* Takes a list of the root context, a policy's name and the validation action. */ -}}
{{- define "kith.guardBinding" -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ index . 1 }}
  labels:
    {{- include "kith.labels" (first .) | nindent 4 }}
spec:
  policyName: {{ index . 1 }}
  validationActions: [{{ index . 2 }}]
{{- end }}
