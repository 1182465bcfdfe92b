{{- /*
The Secrets that the user has not named. An upgrade reads them back from the API server, and an
uninstall leaves them, like the volumes. `helm template` cannot read them and generates new values
each time. They are immutable, so that the API server refuses such values.
*/}}
{{- $keys := list "root" }}
{{- if eq .Values.mode "cluster" }}{{ $keys = concat $keys (list "clusterKey" "nodeCertificate") }}{{ end }}
{{- if .Values.serviceMonitor.enabled }}{{ $keys = append $keys "metricsToken" }}{{ end }}

{{- range $key := $keys }}
{{- if not (get $.Values.existingSecrets $key) }}
{{- $name := include "ferrozone.secretName" (list $ $key) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ferrozone.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  {{- $kept := lookup "v1" "Secret" $.Release.Namespace $name }}
  {{- if $kept }}
  {{- toYaml $kept.data | nindent 2 }}
  {{- else if eq $key "root" }}
  AWS_ACCESS_KEY_ID: {{ randAlphaNum 20 | upper | b64enc }}
  AWS_SECRET_ACCESS_KEY: {{ randAlphaNum 40 | b64enc }}
  {{- else if eq $key "metricsToken" }}
  token: {{ randAlphaNum 40 | b64enc }}
  {{- else if eq $key "clusterKey" }}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-meta-0" (include "ferrozone.name" $)) }}
  {{- fail (printf "the cluster's volumes exist, but the Secret %s with its key does not. A new key cannot open them. Restore the Secret, or delete the volumes to begin again" $name) }}
  {{- end }}
  cluster.json: {{ dict "id" uuidv4 "key" (randBytes 32 | sha256sum) | toJson | b64enc }}
  {{- else }}
  {{- $authority := genCA (print "ferrozone cluster " $.Release.Name | trunc 64) 3650 }}
  {{- $names := list (print "*." (include "ferrozone.podDomain" $)) }}
  {{- $certificate := genSignedCert "ferrozone node" nil $names 3650 $authority }}
  ca.crt: {{ $authority.Cert | b64enc }}
  tls.crt: {{ $certificate.Cert | b64enc }}
  tls.key: {{ $certificate.Key | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
