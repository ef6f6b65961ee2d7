# A two-tier application: nginx counts visits in Redis. `cargo xtask demo` makes the images from Debian's packages.
# The pods have no preStop hook: Balsa removes a pod from its Services before it sends SIGTERM.
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      containers:
      - name: redis
        image: registry.local/redis:1
        command: [redis-server, --protected-mode, "no", --save, ""]
        readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  selector: {app: redis}
  ports: [{port: 6379}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: visits}
data:
  nginx.conf: |
    load_module /usr/lib/nginx/modules/ndk_http_module.so;
    load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
    daemon off;
    pid /tmp/nginx.pid;
    error_log stderr;
    env VERSION;
    events {}
    http {
      access_log off;
      client_body_temp_path /tmp/body;
      proxy_temp_path /tmp/proxy;
      fastcgi_temp_path /tmp/fastcgi;
      scgi_temp_path /tmp/scgi;
      uwsgi_temp_path /tmp/uwsgi;
      resolver kube-dns.kube-system.svc.cluster.local ipv6=off;
      server {
        listen 8080;
        location / {
          content_by_lua_block {
            local redis = require("nginx.redis"):new()
            assert(redis:connect("redis.default.svc.cluster.local", 6379))
            local count = assert(redis:incr("visits"))
            redis:set_keepalive()
            ngx.print("visit ", count, ", version ", os.getenv("VERSION"), "\n")
          }
        }
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: visits}
spec:
  replicas: 3
  selector: {matchLabels: {app: visits}}
  template:
    metadata: {labels: {app: visits}}
    spec:
      securityContext: {runAsUser: 65534}
      containers:
      - name: nginx
        image: registry.local/nginx:1
        command: [nginx, -e, stderr, -c, /config/nginx.conf]
        env: [{name: VERSION, value: v1}]
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {port: http}, periodSeconds: 1}
        volumeMounts: [{name: config, mountPath: /config}, {name: tmp, mountPath: /tmp}]
      volumes:
      - {name: config, configMap: {name: visits}}
      - {name: tmp, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata: {name: visits}
spec:
  selector: {app: visits}
  ports: [{port: 80, targetPort: http}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: visits}
spec:
  rules:
  - host: visits.example
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: visits, port: {number: 80}}}}
