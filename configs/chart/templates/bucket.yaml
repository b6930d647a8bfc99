{{- if and (include "coord.enabled" .Values) (include "coord.bucketUser" .) }}
{{- $name := include "coord.name" . }}
{{- $bucket := .Values.bucket }}
{{- /* The schema could check these too, but Helm would then show only the regular expression. */}}
{{- if not (regexMatch "^(s3a?|gs|az|azure|abfss?)://[^/:?]+/([^/?]+/)*$" $bucket.url) }}
{{- fail "the value bucket.url must be the URL of a folder, which ends in a slash, such as s3://BUCKET/coord/. It cannot have credentials, a port or a query" }}
{{- end }}
{{- if not (regexMatch "^(never|([0-9]+[wdhms])*0*[1-9][0-9]*[wdhms]([0-9]+[wdhms])*)?$" ($bucket.expectEvery | default "")) }}
{{- fail "the value bucket.expectEvery must be a duration in whole numbers, such as 24h or 1h30m, or never" }}
{{- end }}
{{- $schedule := $bucket.schedule | default "0 3 * * *" }}
{{- $fields := regexReplaceAll `\s+` (trim $schedule) " " | replace "?" "*" }}
{{- /* The longest time between two runs, for schedules that run each day, each N days, or on some weekdays. */}}
{{- $daily := list `^(@hourly|@daily|@midnight|\S+ \S+ \* \* \*)$` "24h" }}
{{- $everyFewDays := list `^\S+ \S+ \*/([1-9]|1[0-2]) \* \*$` "${1}d" }}
{{- $weekly := list `^(@weekly|\S+ \S+ \* \* \S+)$` "7d" }}
{{- $expectEvery := $bucket.expectEvery }}
{{- range list $daily $everyFewDays $weekly }}
{{- if and (not $expectEvery) (regexMatch (first .) $fields) }}
{{- $expectEvery = regexReplaceAll (first .) $fields (last .) }}
{{- end }}
{{- end }}
{{- if not $expectEvery }}
{{- fail "with this bucket.schedule, set bucket.expectEvery to the longest time between two runs, such as 48h, so that an alert fires when a backup is overdue. The alert cannot wait for 14 days or more: set never for such a schedule" }}
{{- end }}
{{- /* The pod is like those of the other Jobs. Its name differs, or their clean-up would delete a running backup. */}}
{{- $job := include "coord.job" . | fromYaml }}
{{- $labels := set $job.metadata.labels "app.kubernetes.io/name" (print $name "-bucket") }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 45 $name }}-bucket
  {{- include "coord.metadata" . | nindent 2 }}
  # After a failed backup, Argo CD calls a CronJob Degraded, and fails each sync before the Job `finish`.
  # The first annotation keeps that from the application's health. A sync ignores it, and so gets a new CronJob.
  annotations:
    argocd.argoproj.io/ignore-healthcheck: "true"
    argocd.argoproj.io/sync-options: Force=true,Replace=true
spec:
  schedule: {{ quote $schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels: {{ list .Values.jobLabels (dict "app.kubernetes.io/name" (print $name "-bucket")) | include "coord.strings" }}
      annotations: {{ list .Values.jobAnnotations | include "coord.strings" }}
    spec:
      backoffLimit: 2
      # Status 90 means that the backup is saved, but that the old ones were not removed. A retry would only add another.
      podFailurePolicy:
        rules:
          - {action: FailJob, onExitCodes: {containerName: coord, operator: In, values: [90]}}
      # A pod that cannot start would otherwise hold up all later backups, and never fail.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels: {{ toJson $labels }}
          annotations: {{ toJson $job.metadata.annotations }}
        spec:
          {{- include "coord.pod" . | nindent 10 }}
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- with $bucket.serviceAccount }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          containers:
            - name: coord
              {{- include "coord.container" . | nindent 14 }}
              # A save prints its result once the backup is in the bucket. The wrapper is no shell script, because a
              # shell that waits for output does not pass on SIGTERM, which lets the save abort its upload.
              command:
                - python3
                - -c
                - |
                  import signal, subprocess, sys
                  save = subprocess.Popen(["coord", "snapshot", "save", *sys.argv[1:]], stdout=subprocess.PIPE)
                  signal.signal(signal.SIGTERM, lambda *_: save.terminate())
                  has_result = False
                  for line in save.stdout:
                      has_result = True
                      sys.stdout.buffer.write(line)
                      sys.stdout.buffer.flush()
                  status = save.wait()
                  sys.exit(90 if status and has_result else 128 - status if status < 0 else status)
              args:
                - {{ include "coord.argument" $bucket.url }}
                - --keep={{ $bucket.keep | default 7 | int64 }}
                - --expect-every={{ $expectEvery }}
                - --profile=/etc/coord-profile/profile.toml
              {{- with $bucket.secret }}
              envFrom: [{secretRef: {name: {{ quote . }}}}]
              {{- end }}
              terminationMessagePolicy: FallbackToLogsOnError
              resources: {{ toJson (first $job.spec.containers).resources }}
              volumeMounts:
                - {name: profile, mountPath: /etc/coord-profile, readOnly: true}
          volumes:
            - name: profile
              secret: {secretName: {{ $name }}-{{ include "coord.bucketUser" . }}, defaultMode: 288}
{{- end }}
