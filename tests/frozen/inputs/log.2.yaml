# Objects that are created after the checkpoint, from feature level 2 on.
apiVersion: example.com/v1
kind: Widget
metadata: {name: logged, namespace: shop}
spec: {size: 7}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes, namespace: shop}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: shop}
spec: {clusterIP: None, selector: {app: ledger}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger, namespace: shop}
spec:
  serviceName: ledger
  replicas: 0
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      containers: [{name: ledger, image: "registry.local/busybox:1", command: [sleep, "1000000"]}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: ledger, namespace: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: ledger}
  maxReplicas: 3
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: scanner, namespace: shop}
spec:
  selector: {matchLabels: {app: scanner}}
  template:
    metadata: {labels: {app: scanner}}
    spec:
      nodeSelector: {example.com/pool: none}
      containers: [{name: scanner, image: "registry.local/busybox:1", command: [sleep, "1000000"]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: inventory, namespace: shop}
spec:
  suspend: true
  template:
    spec:
      restartPolicy: Never
      containers: [{name: inventory, image: "registry.local/busybox:1", command: ["true"]}]
