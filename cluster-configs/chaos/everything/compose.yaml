# run.sh copies this project, and adds the directory `root` with BusyBox and the page.
name: shop
services:
  web:
    build: .
    restart: always
    expose: [8080]
    stop_grace_period: 2s
    deploy:
      replicas: 3
      resources: {reservations: {cpus: "0.02"}}
    depends_on:
      migrate: {condition: service_completed_successfully}
  migrate:
    build: .
    command: [/bin/busybox, cat, /www/index.html]
