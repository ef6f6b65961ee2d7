# Objects that are created after the checkpoint, from feature level 1 on.
apiVersion: v1
kind: Secret
metadata: {name: logged, namespace: shop}
immutable: true
data: {bytes: AAH+/w==}
---
# No node matches. From level 5 on, the log entry that creates these pods is compressed.
apiVersion: apps/v1
kind: Deployment
metadata: {name: waiting, namespace: shop}
spec:
  replicas: 6
  selector: {matchLabels: {app: waiting}}
  template:
    metadata: {labels: {app: waiting}}
    spec:
      nodeSelector: {example.com/pool: none}
      priorityClassName: shop-urgent
      serviceAccountName: clerk
      containers: [{name: waiting, image: "registry.local/busybox:1", command: [sleep, "1000000"]}]
