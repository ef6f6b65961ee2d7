# Fails direct paths and relays of the encrypted network under the demo application. Needs what application.yaml needs.
name: tunnels
description: The demo application keeps serving while direct paths and relays fail.
cluster: {masters: 3, workers: 3}
duration: 40s
together: 2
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
- {fault: blocked-paths, target: workers, first: 3s, every: 20s, for: 14s}
- {fault: blocked-relay, target: {any: 2, of: masters}, first: 9s, every: 20s, for: 5s}
workload: {writes: 20, reads: 2}
limits: {failedRequests: 20%}
