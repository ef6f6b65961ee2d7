# Every key of the Compose specification, with a value that is not its default.
version: "3"
name: keys
include: [{path: other.yaml, env_file: a.env, project_directory: sub}]
models: {m: {model: m}}
networks:
  inner: {internal: true}
  outer: {name: o, driver: macvlan, driver_opts: {a: b}, ipam: {driver: d}, external: true, enable_ipv4: false, enable_ipv6: true,
    attachable: true, labels: [a]}
volumes:
  v: {name: named, driver: d, driver_opts: {a: b}, external: true, labels: [a]}
secrets:
  file: {file: a.env, name: s, external: true, labels: [a], driver: d, driver_opts: {a: b}, template_driver: golang}
  variable: {environment: B}
configs:
  file: {file: a.env, name: c, external: true, labels: [a], template_driver: golang}
  variable: {environment: B}
  inline: {content: text}
services:
  extending: {extends: {file: other.yaml, service: other}, restart: always, scale: 2, cpus: 1, mem_limit: 1g, mem_reservation: 1m}
  host: {image: i, network_mode: host, pid: host, ipc: host, deploy: {mode: global}, cpu_quota: 500, cpu_period: 1000}
  disabled: {image: i, profiles: [p]}
  closed: {image: i, networks: [inner], healthcheck: {test: t, disable: true}, volumes_from: [applied], links: ["applied:link"]}
  missing: {image: i, volumes: [{type: bind, source: ./none, target: /a, bind: {create_host_path: false}}]}
  applied:
    image: i
    annotations: {a: b}
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    command: c
    configs: [{source: file, target: /c, uid: "1", gid: "1", mode: 256}, variable, inline]
    container_name: container
    depends_on: {extending: {condition: service_healthy, restart: true, required: false}}
    deploy:
      replicas: 2
      endpoint_mode: dnsrr
      labels: [a]
      rollback_config: {delay: 1s}
      update_config: {delay: 1s}
      placement: {constraints: [a]}
      restart_policy: {condition: any, delay: 1s, window: 1s}
      resources:
        limits: {cpus: 2, memory: 2g, pids: 9}
        reservations: {cpus: 1, memory: 1g, generic_resources: [{}], devices: [{capabilities: [gpu]}]}
    dns_opt: [use-vc]
    dns_search: example.test
    entrypoint: e
    env_file: [{path: a.env, format: raw}, {path: none, required: false}]
    environment: [K=v]
    expose: [81]
    extra_hosts: ["h:10.0.0.1"]
    group_add: [7]
    healthcheck: {test: t, interval: 2s, retries: 7, timeout: 1s, start_period: 1s, start_interval: 1s}
    hostname: name
    init: true
    label_file: a.env
    labels: {l: v}
    networks:
      outer: {aliases: [alias], interface_name: e, ipv4_address: 10.0.0.1, ipv6_address: "::2", link_local_ips: [a], mac_address: m,
        driver_opts: {a: b}, priority: 1, gw_priority: 1}
    platform: linux/arm64
    ports: [{name: p, mode: host, target: 80, published: 80, protocol: udp, app_protocol: http}, {target: 1, published: 1, host_ip: "::1"}]
    post_start: [{command: c}]
    pre_stop: [{command: c}]
    privileged: true
    pull_policy: always
    read_only: true
    runtime: runsc
    secrets: [{source: file, target: s, uid: "1", gid: "1", mode: 256}, variable]
    security_opt: [no-new-privileges]
    shm_size: 1g
    stdin_open: true
    stop_grace_period: 1s
    stop_signal: SIGINT
    sysctls: {a.b: 1}
    tmpfs: /t
    tty: true
    user: app
    volumes:
    - {type: volume, source: v, target: /1, read_only: true, consistency: cached, volume: {labels: [a], nocopy: true, subpath: s}}
    - {type: bind, source: /srv, target: /2, bind: {propagation: rslave, recursive: disabled, selinux: z}}
    - {type: tmpfs, target: /3, tmpfs: {size: 1m, mode: 448}}
    - {type: image, source: i, target: /4, image: {subpath: s}}
    working_dir: /w
  reported:
    image: i
    deploy: {restart_policy: {condition: on-failure, max_attempts: 2}}
    attach: false
    blkio_config: {weight: 1}
    build: .
    cgroup: host
    cgroup_parent: p
    cpu_count: 1
    cpu_percent: 1
    cpu_rt_period: 1
    cpu_rt_runtime: 1
    cpu_shares: 2
    cpuset: "0"
    credential_spec: {file: f}
    develop: {watch: []}
    device_cgroup_rules: [r]
    devices: [/dev/dri]
    dns: 10.0.0.1
    domainname: d
    external_links: [l]
    gpus: all
    isolation: process
    logging: {driver: none}
    mac_address: m
    mem_swappiness: 1
    memswap_limit: 1g
    models: [m]
    oom_kill_disable: true
    oom_score_adj: 1
    pids_limit: 9
    pre_start: [{command: c}]
    provider: {type: t}
    pull_refresh_after: 1d
    storage_opt: {size: 1g}
    ulimits: {nofile: 9}
    use_api_socket: true
    userns_mode: host
    uts: host
