{{- /* Refuses values that would do harm and that values.schema.json cannot tell. */}}
{{- $ingress := .Values.ingress }}
{{- if and $ingress.enabled (eq $ingress.host $ingress.consoleHost) }}
{{- fail "ingress.consoleHost must differ from ingress.host. Otherwise an HTML object could act for everybody who is signed in to the console" }}
{{- end }}

{{- $cluster := .Values.cluster }}
{{- $decommissioned := toStrings $cluster.datanode.decommissioned }}
{{- range $decommissioned }}
{{- if lt (int .) (int $cluster.datanode.replicas) }}
{{- fail (printf "cluster.datanode.decommissioned has %s, but cluster.datanode.replicas includes this pod. To run it, take it off the list, for example with --set-json 'cluster.datanode.decommissioned=[]'" .) }}
{{- end }}
{{- end }}

{{- $name := include "ferrozone.name" . }}
{{- $isCluster := eq .Values.mode "cluster" }}
{{- $runsCluster := and $isCluster (not $cluster.stopped) }}

{{- /* The claims tell what was installed, because they outlast a stop and an uninstall. */}}
{{- $claims := dict "server" list "meta" list "datanode" list }}
{{- range $claim := (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- range $component, $found := $claims }}
{{- $pattern := printf "^data-%s-%s-[0-9]+$" (regexQuoteMeta $name) $component }}
{{- if and (regexMatch $pattern $claim.metadata.name) (not $claim.metadata.deletionTimestamp) }}
{{- $_ := set $claims $component (append $found $claim.metadata) }}
{{- end }}
{{- end }}
{{- end }}

{{- $other := ternary "server" "meta" $isCluster }}
{{- if or (get $claims $other) (lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-" $other)) }}
{{- fail "the mode cannot be changed, because the new pods would have none of the data. If you did not mean to change it, give the values of the install again. Otherwise install a release with another name, and copy the data with `ferrozone mirror`. To begin again without the data, uninstall and delete the claims" }}
{{- end }}

{{- if and $runsCluster (eq .Values.image.tag "latest") }}
{{- fail "a cluster cannot use the tag latest, because its pods could get different versions. Give each build a tag of its own, and set image.tag" }}
{{- end }}

{{- /* Kubernetes copies the labels of a StatefulSet's selector to its claims. */}}
{{- range $claims.meta }}
{{- $voters := dig "labels" "ferrozone/first-voters" "" . }}
{{- if and $voters (ne $voters (toString $cluster.meta.replicas)) }}
{{- fail (printf "cluster.meta.replicas must stay %s, because the cluster was made with these voters" $voters) }}
{{- end }}
{{- end }}

{{- range $claims.datanode }}
{{- $number := splitList "-" .name | last }}
{{- if and (ge (int $number) (int $cluster.datanode.replicas)) (not (has $number $decommissioned)) }}
{{- fail (printf "cluster.datanode.replicas=%v leaves out %s-datanode-%s, whose volume may have the last replica of an object. Raise the value. To remove the pod, run `ferrozone admin datanode decommission` for it, and add %s to cluster.datanode.decommissioned" $cluster.datanode.replicas $name $number $number) }}
{{- end }}
{{- end }}

{{- range list "meta" "datanode" "gateway" }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print $name "-" .) }}
{{- $image := (first .spec.template.spec.containers).image }}
{{- if and (ne $image (include "ferrozone.image" $)) (or .spec.replicas .status.replicas) }}
{{- fail (printf "the chart cannot change the image of running pods yet. Upgrade with cluster.stopped=true and the image %s, wait until all pods have ended, and then change the image" $image) }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
Kubernetes restarts the pods from the highest number down, even while a lower one is down. If only
the highest are down, as after a bad setting, they restart first and the change is safe.
*/}}
{{- range $component := ternary (list "meta" "datanode" "gateway") list $runsCluster }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print $name "-" $component) }}
{{- if ne (dig "annotations" "checksum/values" "" .spec.template.metadata) (include "ferrozone.checksum" (list $ $component)) }}
{{- $down := "" }}
{{- range until (int .spec.replicas) }}
{{- $podName := printf "%s-%s-%d" $name $component . }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- if eq .type "Ready" }}{{ $isReady = and (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ end }}
{{- end }}
{{- if not $isReady }}
{{- $down = $podName }}
{{- else if $down }}
{{- fail (printf "this change would restart %s while %s is not ready, which can interrupt S3. Wait for that pod, or replace it. If it needs this change, upgrade with cluster.stopped=true, wait until the pods have ended, and upgrade with cluster.stopped=false" $podName $down) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The API server would refuse these too, but only after Helm has changed other objects. */}}
{{- range $component, $pod := dict "server" .Values.server "meta" $cluster.meta "datanode" $cluster.datanode }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print $name "-" $component) }}
{{- $volumes := len .spec.volumeClaimTemplates }}
{{- if and (ne $component "meta") (ne $volumes (int $pod.storage.volumes)) }}
{{- fail (printf "the StatefulSet %s has storage.volumes=%d, which Kubernetes cannot change. To add volumes, delete it first. Its data stays" .metadata.name $volumes) }}
{{- end }}
{{- range .spec.volumeClaimTemplates }}
{{- $key := ternary "markerSize" "size" (eq .metadata.name "marker") }}
{{- $size := .spec.resources.requests.storage }}
{{- if ne (include "ferrozone.bytes" $size) (include "ferrozone.bytes" (get $pod.storage $key)) }}
{{- fail (printf "the StatefulSet %s-%s has storage.%s=%s, which Kubernetes cannot change. To grow the volumes, patch their claims and delete the StatefulSet with --cascade=orphan first. See \"Grow the volumes\" in docs/kubernetes.md" $name $component $key $size) }}
{{- end }}
{{- $class := .spec.storageClassName | default "" }}
{{- if ne $class ($pod.storage.className | default "") }}
{{- fail (printf "the StatefulSet %s-%s has storage.className=%q, which Kubernetes cannot change. To use another class for new claims, delete the StatefulSet with --cascade=orphan first" $name $component $class) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
