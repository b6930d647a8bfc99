{{- /* Gives an account of the release some rules. With `hook`, the objects are hooks with the delete policy `policy`. */}}
{{- define "coord.role" }}
{{- /* Releases in two namespaces may serve teams in the same one. */}}
{{- $name := print .account.namespace ":" .account.name (.suffix | default "") }}
{{- range $weight, $kind := list "Role" "RoleBinding" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ quote $name }}
  namespace: {{ $.namespace | default $.account.namespace | quote }}
  {{- with $.hook }}
  annotations:
    helm.sh/hook: {{ . }}
    # Only an administrator of the cluster may bind a role that does not exist yet.
    helm.sh/hook-weight: {{ sub $weight 1 | quote }}
    helm.sh/hook-delete-policy: {{ $.policy }}
  {{- end }}
{{- if eq $kind "Role" }}
rules:
  {{- range $.rules }}
  - {{ merge . (dict "apiGroups" (list "")) | toJson }}
  {{- end }}
{{- else }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{{ toJson $.account }}]
{{- end }}
{{- end }}
{{- end }}

{{- /* RBAC cannot limit `create` by name. */}}
{{- define "coord.jobRules" }}
{{- $name := include "coord.name" . }}
- {resources: [secrets], verbs: [create]}
- {resources: [secrets], verbs: [get], resourceNames: [{{ include "coord.caSecret" . | quote }}]}
- {resources: [secrets], verbs: [get, patch], resourceNames: [{{ $name }}-ca.active]}
- {resources: [configmaps], verbs: [get, patch], resourceNames: [{{ quote $name }}]}
- {resources: [configmaps, serviceaccounts], verbs: [get], resourceNames: [{{ $name }}-setup]}
# The admission plugin OwnerReferencesPermissionEnforcement wants this of whoever gives a Secret an owner.
- {resources: [secrets], verbs: [delete], resourceNames: [{{ $name }}-ca.active]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ list $name .Release.Name | uniq | toJson }}}
- {apiGroups: [apps], resources: [statefulsets/scale], verbs: [update], resourceNames: [{{ quote $name }}]}
{{- end }}

{{- if include "coord.enabled" .Values }}
{{- $name := include "coord.name" . }}
{{- $setup := dict "kind" "ServiceAccount" "name" (print $name "-setup") "namespace" .Release.Namespace }}
{{- $forwards := "pre-install,pre-upgrade,post-install,post-upgrade" }}
{{- $always := print $forwards ",pre-rollback,post-rollback" }}
{{- $briefly := "before-hook-creation,hook-succeeded" }}
# Under Helm, this account exists only while a hook runs. Its label says which Jobs are current.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $setup.name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {coord/values: {{ include "coord.digest" . | quote }}}
  annotations:
    helm.sh/hook: {{ $always }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: {{ $briefly }}
{{- $rules := include "coord.jobRules" . | fromYamlArray }}
{{- $others := list }}
{{- range $team, $values := include "coord.teams" . | fromJson }}
{{- $rule := dict "resources" (list "secrets") "verbs" (list "get" "patch") "resourceNames" (list (print $name "-" $team)) }}
{{- $namespace := $values.secretNamespace | default $.Release.Namespace }}
{{- if eq $namespace $.Release.Namespace }}
{{- $rules = append $rules $rule }}
{{- else }}
{{- /* A rollback creates nothing in a team's namespace, which may be gone. So the right to this one Secret stays. */}}
{{- $hook := dict "hook" "pre-install,pre-upgrade" "policy" "before-hook-creation" }}
{{- include "coord.role" (merge $hook (dict "account" $setup "namespace" $namespace "suffix" (print ":" $team) "rules" (list $rule))) }}
{{- $others = append $others $namespace }}
{{- end }}
{{- end }}
{{- range uniq $others }}
{{- $create := list (dict "resources" (list "secrets") "verbs" (list "create")) }}
{{- include "coord.role" (dict "account" $setup "namespace" . "rules" $create "hook" $forwards "policy" $briefly) }}
{{- end }}
{{- $jobs := dict "apiGroups" (list "batch") "resources" (list "jobs") "verbs" (list "deletecollection") }}
{{- include "coord.role" (dict "account" $setup "rules" (append $rules $jobs) "hook" $always "policy" $briefly) }}

{{- $pods := list }}
{{- range until 7 }}
{{- $pods = append $pods (print $name "-" .) }}
{{- end }}
{{- $readPods := dict "resources" (list "pods") "verbs" (list "get") "resourceNames" $pods }}
{{- $replacePods := dict "resources" (list "pods") "verbs" (list "get" "delete") "resourceNames" $pods }}
{{- $readSet := dict "apiGroups" (list "apps") "resources" (list "statefulsets") "verbs" (list "get") "resourceNames" (list $name) }}
{{- range $suffix, $own := dict "member" (list $readPods $readSet) "unblock" (append $rules $replacePods) }}
{{- $account := merge (dict "name" (print $name "-" $suffix)) $setup }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name }}
  {{- include "coord.metadata" $ | nindent 2 }}
{{- include "coord.role" (dict "account" $account "rules" $own) }}
{{- end }}
{{- end }}
