# Kills masters, workers and pods under the demo application, and counts the requests that fail. Needs root, containerd,
# and the packages that `cargo xtask demo` installs. Open report.html in the report directory afterward.
name: application
description: The demo application keeps serving while masters, workers and pods are killed.
cluster: {masters: 3, workers: 3}
duration: 45s
application:
  namespace: default
  manifests: [../examples/visits.yaml]
  images:
  - {name: "registry.local/redis:1", program: /usr/bin/redis-server}
  - name: "registry.local/nginx:1"
    program: /usr/sbin/nginx
    add: [/usr/lib/nginx/modules/ndk_http_module.so, /usr/lib/nginx/modules/ngx_http_lua_module.so, /usr/share/lua/5.1]
  probes:
  - {name: visits, url: "http://visits.example/", ingress: visits, rate: 40, contains: "visit "}
faults:
- {fault: kill, target: leader, first: 3s, every: 20s, for: 2s}
- {fault: kill, target: worker, first: 9s, every: 20s, for: 2s}
- {fault: kill-pod, target: pod, selector: app=visits, first: 16s, every: 20s, for: 1s}
workload: {writes: 20, reads: 2}
limits: {failedRequests: 5%}
