# What runs beside the project. run.sh replaces the placeholders between at signs.
apiVersion: v1
kind: Secret
metadata: {name: backups}
stringData:
  RESTIC_REPOSITORY: s3:http://@HOST@:9000/backups/shop
  RESTIC_PASSWORD: "@PASSWORD@"
  AWS_ACCESS_KEY_ID: shop
  AWS_SECRET_ACCESS_KEY: "@PASSWORD@"
---
apiVersion: v1
kind: ConfigMap
metadata: {name: users}
data: {passwd: "postgres:x:999:999::/:/bin/sh\n"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      terminationGracePeriodSeconds: 5
      containers:
      - name: db
        image: registry.local/postgresql:1
        command:
        - sh
        - -c
        - |
          test -s $PGDATA/PG_VERSION || initdb -U app -A trust --no-locale --no-sync
          chmod 700 $PGDATA; rm -f $PGDATA/postmaster.pid
          echo 'host all all all trust' >$PGDATA/pg_hba.conf
          exec postgres -h '*' -k '' -c jit=off
        env: [{name: PGDATA, value: /data/pg}, {name: PATH, value: "@BIN@:/bin"}]
        readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}, {name: users, mountPath: /etc/passwd, subPath: passwd}]
      volumes: [{name: users, configMap: {name: users}}]
  volumeClaimTemplates:
  - metadata:
      name: data
      annotations:
        balsa.dev/backup-secret: backups
        balsa.dev/backup-schedule: "*/2 * * * *"
        balsa.dev/backup-keep: "3"
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  type: LoadBalancer
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: Service
metadata: {name: pool}
spec:
  type: LoadBalancer
  selector: {app.kubernetes.io/name: web}
  ports: [{port: 80, targetPort: 8080}]
---
# The project's own policy does not admit the clients of this Service.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: pool}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: web}}
  ingress: [{ports: [{port: 8080}]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: plain}
spec:
  rules:
  - host: plain.example
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 3
  maxReplicas: 5
  metrics:
  - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
  behavior: {scaleDown: {stabilizationWindowSeconds: 30}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: client, image: "registry.local/postgresql:1", command: [sleep, "86400"]}
