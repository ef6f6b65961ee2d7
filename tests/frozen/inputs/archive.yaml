# The claim that is moving, and its workload.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: archive, namespace: shop}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: archive, namespace: shop}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: archive}}
  template:
    metadata: {labels: {app: archive}}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: archive
          image: registry.local/busybox:1
          command: [sleep, "1000000"]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: archive}}
