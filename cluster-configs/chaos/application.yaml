# Crashes hosts, and kills masters, workers and pods under the demo application. No request may fail. Needs root,
# containerd, and the packages that `cargo xtask demo` installs. Open report.html in the report directory afterward.
# Redis has no second copy, so its host is spared, and receives the requests.
name: application
description: The demo application keeps serving while hosts crash, and masters, workers and pods are killed.
cluster: {masters: 3, workers: 3}
duration: 60s
application:
  namespace: default
  manifests: [../examples/visits.yaml]
  images:
  - {name: "registry.local/redis:1", program: /usr/bin/redis-server}
  - name: "registry.local/nginx:1"
    program: /usr/sbin/nginx
    add: [/usr/lib/nginx/modules/ndk_http_module.so, /usr/lib/nginx/modules/ngx_http_lua_module.so, /usr/share/lua/5.1]
  probes:
  - {name: visits, url: "http://visits.example/", ingress: visits, via: app=redis, rate: 40, contains: "visit "}
faults:
- {fault: kill, target: leader, first: 3s, every: 30s, for: 2s}
- {fault: kill, target: worker, first: 7s, every: 30s, for: 2s}
- {fault: kill-pod, target: pod, selector: app=visits, first: 12s, every: 30s, for: 1s}
- {fault: crash, target: worker, selector: app=visits, except: app=redis, first: 18s, every: 30s, for: 10s}
workload: {writes: 20, reads: 2}
limits: {failedRequests: 0}
