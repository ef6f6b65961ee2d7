# A user with the role `edit` in one namespace sends costly and malformed objects while the demo application serves in
# another. A second tenant loads the ingress proxy and the certificate orders, and five more then send expensive workloads
# at once. Needs root, containerd, pebble, and the packages that `cargo xtask demo` installs. It takes several minutes.
name: hostile-tenant
description: One tenant cannot disturb another's application, the leader, or the masters' memory.
cluster: {masters: 3, workers: 5}
duration: 10s
application:
  namespace: default
  manifests: [../examples/visits.yaml]
  images:
  - {name: "registry.local/redis:1", program: /usr/bin/redis-server}
  - name: "registry.local/nginx:1"
    program: /usr/sbin/nginx
    add: [/usr/lib/nginx/modules/ndk_http_module.so, /usr/lib/nginx/modules/ngx_http_lua_module.so, /usr/share/lua/5.1]
  - {name: "registry.local/busybox:1", program: /bin/busybox}
  probes:
  - {name: visits, url: "http://visits.example/", ingress: visits, rate: 40, contains: "visit "}
tenant:
  sizes: [1, 10]
  image: "registry.local/busybox:1"
  masterGrowthMegabytes: 200
  edge: {delay: 1s, growthMegabytes: 200}
  crowd: {namespaces: 5, boundWithin: 1s, taintedWithin: 5s, growthMegabytes: 200}
workload: {writes: 20, reads: 2}
limits: {failedRequests: 0%, leaderChanges: 0}
