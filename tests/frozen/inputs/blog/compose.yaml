services:
  web:
    image: registry.local/busybox:1
    pull_policy: never
    command: [sh, -c, "trap exit TERM; httpd -f -p 80 -h /posts & wait"]
    restart: always
    expose: ["80"]
    environment:
      DATABASE_PASSWORD: test-password
    volumes:
      - posts:/posts
volumes:
  posts:
