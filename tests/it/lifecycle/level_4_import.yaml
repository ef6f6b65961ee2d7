# The objects that `balsa import` of feature level 4 (commit 23cc3a5) creates for OLDER in moving_in.rs. They are
# written from that commit's source, without empty fields, and with placeholders for the digests in annotations.
apiVersion: v1
kind: Namespace
metadata: {name: older, annotations: {import.balsa.dev/digest: level-4}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db-data, namespace: older, annotations: {import.balsa.dev/digest: level-4}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: bind-more-data-d90c28, namespace: older, annotations: {import.balsa.dev/digest: level-4}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db-c, namespace: older, annotations: {import.balsa.dev/digest: level-4}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Secret
metadata: {name: db-files-3, namespace: older, annotations: {import.balsa.dev/digest: level-4}}
data: {file-0: eAo=}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: older, annotations: {import.balsa.dev/digest: level-4}}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app.kubernetes.io/name: db}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db, namespace: older, annotations: {import.balsa.dev/digest: level-4}}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app.kubernetes.io/name: db}}
  template:
    metadata:
      annotations: {balsa.dev/compose-digest: level-4}
      labels: {app.kubernetes.io/name: db, network.compose.balsa.dev/default: "true"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      containers:
      - name: db
        image: registry.local/busybox:1
        imagePullPolicy: IfNotPresent
        args:
        - sh
        - -c
        - 'trap "sleep 3; echo stop >> /a/log; exit" TERM; echo start | tee -a /a/log /b/log /c/log >/dev/null; cat /?/log /conf/x | xargs; sleep 9999 & wait'
        volumeMounts:
        - {name: volume-0, mountPath: /a}
        - {name: volume-1, mountPath: /b}
        - {name: volume-2, mountPath: /c}
        - {name: volume-3, mountPath: /conf, readOnly: true}
      volumes:
      - {name: volume-0, persistentVolumeClaim: {claimName: db-data}}
      - {name: volume-1, persistentVolumeClaim: {claimName: bind-more-data-d90c28}}
      - {name: volume-2, persistentVolumeClaim: {claimName: db-c}}
      - {name: volume-3, secret: {secretName: db-files-3, items: [{key: file-0, path: x, mode: 292}]}}
