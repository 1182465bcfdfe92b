{{- /* Refuses values that would do harm and that values.schema.json cannot tell. */}}
{{- $ingress := .Values.ingress }}
{{- if and $ingress.enabled (eq $ingress.host $ingress.consoleHost) }}
{{- fail "ingress.consoleHost must differ from ingress.host. Otherwise an HTML object could act for everybody who is signed in to the console" }}
{{- end }}

{{- $cluster := .Values.cluster }}
{{- range $cluster.meta.replaced }}
{{- if ge (int .) (int $cluster.meta.replicas) }}
{{- fail (printf "cluster.meta.replaced has %v, but there is no meta pod with this number" .) }}
{{- end }}
{{- end }}

{{- $name := include "ferrozone.name" . }}
{{- $other := ternary "server" "meta" (eq .Values.mode "cluster") }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-" $other) }}
{{- fail "the mode cannot be changed, because the new pods would have none of the data. If you did not mean to change it, give the values of the install again. Otherwise install a second release, and copy the data with `ferrozone mirror`" }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-meta") }}
{{- $voters := get .spec.selector.matchLabels "ferrozone/first-voters" }}
{{- if ne $voters (toString $cluster.meta.replicas) }}
{{- fail (printf "cluster.meta.replicas must stay %s, because the cluster was made with these voters" $voters) }}
{{- end }}
{{- end }}

{{- range list "meta" "datanode" "gateway" }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print $name "-" .) }}
{{- $image := (first .spec.template.spec.containers).image }}
{{- if and (ne $image (include "ferrozone.image" $)) (or .spec.replicas .status.replicas) }}
{{- fail (printf "pods of different versions cannot run together. Upgrade with cluster.stopped=true and the image %s, wait until all pods have ended, and then change the image" $image) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $component, $pod := dict "server" .Values.server "datanode" $cluster.datanode }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print $name "-" $component) }}
{{- $volumes := len .spec.volumeClaimTemplates }}
{{- if ne $volumes (int $pod.storage.volumes) }}
{{- fail (printf "the StatefulSet %s has storage.volumes=%d, which Kubernetes cannot change. To add volumes, delete it first. Its data stays" .metadata.name $volumes) }}
{{- end }}
{{- end }}
{{- end }}
