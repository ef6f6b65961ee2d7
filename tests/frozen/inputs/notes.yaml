# The pod that the test resumes. It prints a file of each of its volumes. record.sh fills in VOLUME_SOURCE.
apiVersion: v1
kind: Pod
metadata: {name: notes, namespace: shop, labels: {app: notes}}
spec:
  automountServiceAccountToken: false
  containers:
    - name: notes
      image: registry.local/busybox:1
      command: [sh, -c, 'echo "found: $(cat /data/note), $(cat /settings/greeting), $PASSWORD"; exec sleep 1000000']
      env:
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: settings, mountPath: /settings}
  volumes:
    - {name: data, VOLUME_SOURCE}
    - {name: settings, configMap: {name: settings}}
