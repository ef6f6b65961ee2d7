# The pods of kubelet_view.rs. Each runs the script `run`; `container` and `spec` are merged into a plain pod.
functions: |
  show_env() { env | grep -v '^KUBERNETES_\|^SHLVL=\|^PWD=' | sort; }
  files() { find -L "$@" ! -name '..*' ! -path '*/..*' | sort | xargs stat -L -c '%n %a %u:%g %F'; }
  mounts() { grep " $1" /proc/mounts | awk '{split($4, o, ","); print $2, o[1]}'; }
  in_memory() { grep -c " $1 tmpfs " /proc/mounts; }
  # The mode of a read-only volume's own directory is a documented difference.
  contents() { files "$1" | sed '1s/ [0-9]* / /'; }
  process() { grep -E "^($1):" /proc/self/status; }
  host() { sed 's/^/host: /'; }
  cgroup() { for f in cpu.shares cpu.cfs_quota_us cpu.weight cpu.max memory.limit_in_bytes memory.max memory.oom.group; do
    for d in $1; do [ -e $d/$f ] && echo "$2 $f $(cat $d/$f)"; done; done | host; }
  cgroups() { cgroup "/sys/fs/cgroup /sys/fs/cgroup/cpu /sys/fs/cgroup/memory" container
    p=$(dirname $(grep :memory: /proc/self/cgroup | cut -d: -f3) 2>/dev/null); cgroup "/host/cpu$p /host/memory$p" pod
    echo oom_score_adj $(cat /proc/self/oom_score_adj) | host; }
objects:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: map}, data: {a: "1", b.c: "two\nlines", 1st: x}, binaryData: {bin: AAE=}}
- {apiVersion: v1, kind: Secret, metadata: {name: secret}, stringData: {key: s3cret, other: ""}}
pods:
  env-plain: {run: "show_env; env | grep ^KUBERNETES_ | cut -d= -f1 | sort"}
  env-references:
    run: show_env
    container: {env: [{name: A, value: a}, {name: B, value: "$(A)-$$(A)-$(C)-$A"}, {name: C, value: "$(B)"}, {name: E}]}
  env-fields:
    run: "show_env | grep -v ^UID=; echo ${#UID}"
    container:
      env:
      - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: NS, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
      - {name: UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
      - {name: ACCOUNT, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
      - {name: LABEL, valueFrom: {fieldRef: {fieldPath: "metadata.labels['tier']"}}}
      - {name: NOTE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['note']"}}}
  env-resources:
    run: show_env
    container:
      resources: {requests: {cpu: 15m, memory: 10Mi}, limits: {cpu: 1100m, memory: 70Mi}}
      env:
      - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
      - {name: MILLI, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: 1m}}}
      - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1M}}}
  env-pod-level-limit:
    run: show_env
    spec: {resources: {requests: {cpu: 10m}, limits: {memory: 80Mi}}}
    container: {env: [{name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory}}}]}
  env-from:
    run: show_env
    container:
      envFrom: [{prefix: M_, configMapRef: {name: map}}, {secretRef: {name: secret}}, {secretRef: {name: none, optional: true}}]
      env: [{name: key, value: "own $(M_a)"}]
  env-keys:
    run: show_env
    container:
      env:
      - {name: A, valueFrom: {configMapKeyRef: {name: map, key: a}}}
      - {name: S, valueFrom: {secretKeyRef: {name: secret, key: key}}}
      - {name: GONE, valueFrom: {secretKeyRef: {name: secret, key: none, optional: true}}}
  arguments:
    run: 'echo "$0|$1|$2"; pwd'
    container: {args: ["$(A)", "$$(A)", "$(B) c"], env: [{name: A, value: x y}], workingDir: /made/here}
  terminal: {run: "tty; echo $TERM", container: {tty: true, stdin: true}}
  user-default: {run: "id; umask; echo $$ $HOME"}
  user-number: {run: "id; echo $HOME", spec: {securityContext: {runAsUser: 1000}}}
  user-groups: {run: id, spec: {securityContext: {runAsUser: 1000, runAsGroup: 3, fsGroup: 20, supplementalGroups: [9, 5]}}}
  user-of-container: {run: id, spec: {securityContext: {runAsUser: 1, runAsGroup: 2}}, container: {securityContext: {runAsUser: 7}}}
  user-group-only: {run: id, container: {securityContext: {runAsGroup: 8}}}
  capabilities-default: {run: "process 'Cap...|NoNewPrivs'"}
  capabilities-changed:
    run: "process 'Cap...'"
    container: {securityContext: {capabilities: {drop: [ALL], add: [NET_BIND_SERVICE, SYS_TIME]}}}
  capabilities-of-user:
    run: "process 'Cap...|NoNewPrivs'"
    container: {securityContext: {runAsUser: 5, allowPrivilegeEscalation: false, capabilities: {add: [NET_ADMIN]}}}
  privileged: {run: "process CapEff | host; process Seccomp; mounts '/sys ' | host; mounts /proc/", container: {securityContext: {privileged: true}}}
  seccomp-default: {run: process Seccomp, spec: {securityContext: {seccompProfile: {type: RuntimeDefault}}}}
  seccomp-unconfined: {run: process Seccomp, container: {securityContext: {seccompProfile: {type: Unconfined}}}}
  root-read-only: {run: "mounts '/ '; touch /a 2>&1; touch /dev/termination-log 2>&1; mounts /etc/ | sort", container: {securityContext: {readOnlyRootFilesystem: true}}}
  mounts-default: {run: "mounts / | sort | host; files /dev/shm /dev/termination-log /etc/hosts; df -k /dev/shm | tail -1"}
  rlimits: {run: "cat /proc/self/limits | host"}
  sysctls:
    run: "cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/shm_rmid_forced"
    spec: {securityContext: {sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "80"}, {name: kernel.shm_rmid_forced, value: "1"}]}}
  names: {run: "hostname; sed 's/^[0-9.]*\\t\\(.*h\\)$/ADDRESS \\1/' /etc/hosts | grep -v '^#\\|^$'", spec: {hostname: h, hostAliases: [{ip: 192.0.2.9, hostnames: [a.test, b]}]}}
  resolver:
    # The kubelet writes the options in random order.
    run: grep -v ^options /etc/resolv.conf; grep ^options /etc/resolv.conf | xargs -n1 | sort
    spec: {dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.53], searches: [a.test, b.test], options: [{name: ndots, value: "2"}, {name: edns0}]}}
  shared-processes: {run: "[ $$ = 1 ] || echo shared", spec: {shareProcessNamespace: true}}
  host-processes: {run: "[ $$ = 1 ] || echo shared", spec: {hostPID: true, hostIPC: true}}
  empty-dir: {run: "files /v; mounts /v", spec: {volumes: [{name: v, emptyDir: {}}]}, container: &v {volumeMounts: [{name: v, mountPath: /v}]}}
  empty-dir-group: {run: "touch /v/a; files /v", spec: {securityContext: {fsGroup: 20}, volumes: [{name: v, emptyDir: {}}]}, container: *v}
  empty-dir-memory: {run: "files /v; mounts /v; in_memory /v; df -k /v | tail -1", spec: {volumes: [{name: v, emptyDir: {medium: Memory, sizeLimit: 3Mi}}]}, container: *v}
  config-map: {run: "contents /v; mounts /v; readlink /v/a; od -c /v/bin", spec: {volumes: [{name: v, configMap: {name: map}}]}, container: *v}
  config-map-items:
    run: contents /v
    spec: {volumes: [{name: v, configMap: {name: map, defaultMode: 256, items: [{key: a, path: x/y}, {key: b.c, path: z, mode: 493}]}}]}
    container: *v
  config-map-group:
    run: contents /v
    spec: {securityContext: {fsGroup: 20}, volumes: [{name: v, configMap: {name: map, defaultMode: 256, items: [{key: a, path: x/y}]}}]}
    container: *v
  secret: {run: "contents /v; mounts /v; in_memory /v", spec: {volumes: [{name: v, secret: {secretName: secret}}]}, container: *v}
  secret-group: {run: contents /v, spec: {securityContext: {fsGroup: 20}, volumes: [{name: v, secret: {secretName: secret, defaultMode: 256}}]}, container: *v}
  secret-missing: {run: contents /v, spec: {volumes: [{name: v, secret: {secretName: none, optional: true}}]}, container: *v}
  downward:
    run: "contents /v; mounts /v; cat /v/labels; echo; grep ^note= /v/annotations; cat /v/memory"
    spec:
      volumes:
      - name: v
        downwardAPI:
          items:
          - {path: labels, fieldRef: {fieldPath: metadata.labels}}
          - {path: annotations, fieldRef: {fieldPath: metadata.annotations}}
          - {path: memory, resourceFieldRef: {containerName: c, resource: requests.memory}}
    container: *v
  token: {run: "contents /var/run/secrets/*/*; cat /var/run/secrets/*/*/namespace", spec: {serviceAccountName: default, automountServiceAccountToken: true}}
  token-of-user:
    run: "contents /v; head -c 2 /v/token"
    spec: {securityContext: {runAsUser: 1000}, volumes: &token [{name: v, projected: {defaultMode: 256, sources: [{serviceAccountToken: {path: token}}, {secret: {name: secret}}]}}]}
    container: *v
  token-of-group: {run: contents /v, spec: {securityContext: {fsGroup: 20}, volumes: *token}, container: *v}
  sub-paths:
    run: "files /d /f; cat /f; echo; mounts /f"
    spec: {volumes: [{name: v, emptyDir: {}}, {name: m, configMap: {name: map}}]}
    container:
      env: [{name: A, value: a}]
      volumeMounts: [{name: v, mountPath: /d, subPathExpr: x/$(A)}, {name: m, mountPath: /f, subPath: a, readOnly: true}]
  host-path: {run: "files /v; mounts /v", spec: {volumes: [{name: v, hostPath: {path: /dev/null, type: CharDevice}}]}, container: *v}
  cgroup-best-effort:
    run: cgroups
    spec: &cgroups {volumes: [{name: h, hostPath: {path: /sys/fs/cgroup}}]}
    container: {volumeMounts: &h [{name: h, mountPath: /host, readOnly: true}]}
  cgroup-burstable: {run: cgroups, spec: *cgroups, container: {volumeMounts: *h, resources: {requests: {cpu: 90m, memory: 500Mi}, limits: {cpu: 1500m}}}}
  cgroup-guaranteed: {run: cgroups, spec: *cgroups, container: {volumeMounts: *h, resources: {limits: {cpu: 250m, memory: 64Mi}}}}
  cgroup-pod-level:
    run: cgroups
    spec: {volumes: [{name: h, hostPath: {path: /sys/fs/cgroup}}], resources: {requests: {cpu: 100m, memory: 50Mi}, limits: {cpu: 700m, memory: 100Mi}}}
    container: {volumeMounts: *h}
  cgroup-with-init:
    run: cgroups
    spec:
      volumes: [{name: h, hostPath: {path: /sys/fs/cgroup}}]
      initContainers: [{name: i, image: "registry.local/busybox:1", command: ["true"], resources: {limits: {cpu: 300m, memory: 20Mi}}}]
    container: {volumeMounts: *h, resources: {requests: {cpu: 20m}, limits: {cpu: 200m, memory: 64Mi}}}
  status-succeeded: {run: "echo done"}
  status-failed: {run: "echo -n why > /dev/termination-log; exit 3"}
  status-sidecar:
    run: "echo main"
    spec: {terminationGracePeriodSeconds: 1, initContainers: [{name: s, image: "registry.local/busybox:1", restartPolicy: Always, command: [sleep, "9999"]}]}
  status-probe:
    run: "trap 'exit 4' TERM; while :; do sleep 0.1; done"
    container:
      env: [{name: WORD, value: x}]
      livenessProbe: {exec: {command: [test, "$(WORD)", "!=", x]}, initialDelaySeconds: 1, periodSeconds: 1, failureThreshold: 1, timeoutSeconds: 20}
