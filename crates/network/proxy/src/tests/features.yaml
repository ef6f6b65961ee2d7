# One case for each feature that the GatewayClass advertises, for `features.rs`.
#
# `gateway` is the spec of the Gateway `g`, by default with an HTTP listener on port 80. `rules` are those of an HTTPRoute, and
# `objects` are further specs. A check is `TRANSPORT PORT METHOD HOST/PATH HEADER:VALUE...`, with the texts that its response
# must contain. A backend responds with `[NAME VERSION METHOD TARGET] HEADERS`.
shared:
- &a [{name: a, port: 80}]
- &b [{name: b, port: 80}]
- &secure [{name: secure, port: 80}]
- &all [{backendRefs: *a}]
- &terminate {mode: Terminate, certificateRefs: [{name: certificate}]}
- &https [{name: https, port: 443, protocol: HTTPS, tls: *terminate}]
- &ca [{kind: ConfigMap, name: ca}]
- &target [{kind: Service, name: secure}]
- &policy {kind: BackendTLSPolicy, targetRefs: *target, validation: {hostname: backend.test, caCertificateRefs: *ca}}
features:
  BackendTLSPolicy:
    rules: [{backendRefs: *secure}]
    objects: [*policy]
    checks: {http 80 GET x.test/: ["[secure tls "]}
  BackendTLSPolicySANValidation:
    rules: [{backendRefs: *secure}]
    objects:
    - kind: BackendTLSPolicy
      targetRefs: *target
      validation: {hostname: other.test, caCertificateRefs: *ca, subjectAltNames: [{type: Hostname, hostname: backend.test}]}
    checks: {http 80 GET x.test/: ["[secure tls "]}
  GRPCRoute:
    objects: [{kind: GRPCRoute, rules: [{matches: [{method: {service: shop.Cart, method: Add}}], backendRefs: *a}]}]
    checks:
      grpc 80 POST x.test/shop.Cart/Add: ["[a HTTP/2.0 POST /shop.Cart/Add]"]
      grpc 80 POST x.test/shop.Cart/Drop: ["not [a "]
  GRPCRouteNamedRouteRule:
    objects: [{kind: GRPCRoute, rules: [{name: named, backendRefs: *a}]}]
    checks: {grpc 80 POST x.test/shop.Cart/Add: ["[a HTTP/2.0"]}
  Gateway:
    gateway: {listeners: *https}
    rules: *all
    checks: {"tls:x.test 443 GET x.test/": ["[a ", '"x-forwarded-proto": "https"'], http 80 GET x.test/: [" 404 "]}
  GatewayAddressEmpty:
    hasPool: true
    gateway: {addresses: [{type: IPAddress}]}
    rules: *all
    checks: {http 30080 GET x.test/: ["[a "], http 80 GET x.test/: [" 404 "]}
  GatewayBackendClientCertificate:
    gateway: {tls: {backend: {clientCertificateRef: {name: certificate}}}}
    rules: [{backendRefs: *secure}]
    objects: [*policy]
    checks: {http 80 GET x.test/: ["[secure mutual "]}
  GatewayFrontendClientCertificateValidation:
    gateway: {listeners: *https, tls: {frontend: {default: {validation: {caCertificateRefs: *ca}}}}}
    rules: *all
    checks:
      "mutual:x.test 443 GET x.test/": ["[a "]
      "stranger:x.test 443 GET x.test/": ["not [a "]
      "tls:x.test 443 GET x.test/": ["not [a "]
  GatewayFrontendClientCertificateValidationInsecureFallback:
    gateway: {listeners: *https, tls: {frontend: {default: {validation: {caCertificateRefs: *ca, mode: AllowInsecureFallback}}}}}
    rules: *all
    checks: {"stranger:x.test 443 GET x.test/": ["[a "], "tls:x.test 443 GET x.test/": ["[a "]}
  GatewayHTTPListenerIsolation:
    gateway: {listeners: [{name: wide, port: 80, protocol: HTTP, hostname: "*.test"}, {name: one, port: 80, protocol: HTTP, hostname: one.test}]}
    objects: [{kind: HTTPRoute, parentRefs: [{name: g, sectionName: wide}], rules: *all}]
    checks: {http 80 GET x.test/: ["[a "], http 80 GET one.test/: [" 404 "]}
  GatewayHTTPSListenerDetectMisdirectedRequests:
    gateway:
      listeners:
      - {name: one, port: 443, protocol: HTTPS, hostname: one.test, tls: *terminate}
      - {name: two, port: 443, protocol: HTTPS, hostname: two.test, tls: *terminate}
    rules: *all
    checks: {"tls:one.test 443 GET one.test/": ["[a "], "tls:one.test 443 GET two.test/": [" 421 "]}
  GatewayInfrastructurePropagation:
    hasPool: true
    gateway: {infrastructure: {labels: {team: shop}, annotations: {note: x}}}
    rules: *all
    checks: {http 30080 GET x.test/: ["[a "]}
  GatewayPort8080:
    gateway: {listeners: [{name: http, port: 8080, protocol: HTTP}]}
    rules: *all
    checks: {http 8080 GET x.test/: ["[a "], http 80 GET x.test/: [" 404 "]}
  GatewayStaticAddresses:
    hasPool: true
    gateway: {addresses: [{type: IPAddress, value: 192.0.2.205}]}
    rules: *all
    checks: {http 30080 GET x.test/: ["[a "]}
  HTTPRoute:
    rules:
    - {matches: [{path: {type: PathPrefix, value: /v2}, headers: [{name: x-version, value: "2"}]}], backendRefs: *b}
    - {filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-set, value: "1"}]}}], backendRefs: [{name: a, port: 80}, {name: b, port: 80, weight: 0}]}
    checks: {"http 80 GET x.test/v2/x X-Version:2": ["[b "], http 80 GET x.test/v2/x: ["[a ", '"x-set": "1"']}
  HTTPRoute303RedirectStatusCode:
    rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test, statusCode: 303}}]}]
    checks: {http 80 GET x.test/p: [" 303 ", "location: http://new.test/p\r"]}
  HTTPRoute307RedirectStatusCode:
    rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test, statusCode: 307}}]}]
    checks: {http 80 GET x.test/p: [" 307 ", "location: http://new.test/p\r"]}
  HTTPRoute308RedirectStatusCode:
    rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test, statusCode: 308}}]}]
    checks: {http 80 GET x.test/p: [" 308 ", "location: http://new.test/p\r"]}
  HTTPRouteBackendProtocolH2C:
    rules: [{backendRefs: [{name: h2c, port: 80}]}]
    checks: {http 80 GET x.test/: ["[h2c HTTP/2.0"]}
  HTTPRouteBackendProtocolWebSocket:
    rules: [{backendRefs: [{name: websocket, port: 80}]}]
    checks: {"http 80 GET x.test/ Connection:Upgrade Upgrade:websocket": [" 101 ", "upgrade: websocket"]}
  HTTPRouteBackendRequestHeaderModification:
    rules: [{backendRefs: [{name: a, port: 80, filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: x-new, value: é}], remove: [x-old]}}]}]}]
    checks: {"http 80 GET x.test/ X-Old:1": ['"x-new": "\xc3\xa9"', not x-old]}
  HTTPRouteBackendTimeout:
    rules: [{timeouts: {backendRequest: 100ms}, backendRefs: *a}]
    checks: {http 80 GET x.test/hang: [" 504 "]}
  HTTPRouteCORS:
    rules: [{filters: [{type: CORS, cors: {allowOrigins: ["https://*.app.test"], allowMethods: [PUT]}}], backendRefs: *a}]
    checks:
      "http 80 OPTIONS x.test/ Origin:https://my.app.test Access-Control-Request-Method:PUT":
      - "access-control-allow-origin: https://my.app.test"
      - "access-control-allow-methods: PUT"
      - "not [a "
      "http 80 GET x.test/ Origin:https://evil.test": ["[a ", not access-control-allow-origin]
  HTTPRouteDestinationPortMatching:
    gateway: &two_ports {listeners: [{name: one, port: 80, protocol: HTTP}, {name: two, port: 8080, protocol: HTTP}]}
    objects:
    - {kind: HTTPRoute, parentRefs: [{name: g, port: 80}], rules: *all}
    - {kind: HTTPRoute, parentRefs: [{name: g, port: 8080}], rules: [{backendRefs: *b}]}
    checks: {http 80 GET x.test/: ["[a "], "http 8080 GET x.test:8080/": ["[b "]}
  HTTPRouteHostRewrite:
    rules: [{filters: [{type: URLRewrite, urlRewrite: {hostname: new.test}}], backendRefs: *a}]
    checks: {http 80 GET x.test/: ['"host": "new.test"']}
  HTTPRouteMethodMatching:
    rules: [{matches: [{method: DELETE}], backendRefs: *b}, {backendRefs: *a}]
    checks: {http 80 DELETE x.test/: ["[b "], http 80 GET x.test/: ["[a "]}
  HTTPRouteNamedRouteRule:
    rules: [{name: named, backendRefs: *a}]
    checks: {http 80 GET x.test/: ["[a "]}
  HTTPRouteParentRefPort:
    gateway: *two_ports
    objects: [{kind: HTTPRoute, parentRefs: [{name: g, port: 8080}], rules: *all}]
    checks: {http 8080 GET x.test/: ["[a "], http 80 GET x.test/: [" 404 "]}
  HTTPRoutePathRedirect:
    rules:
    - matches: [{path: {type: PathPrefix, value: /old}}]
      filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]
    checks: {"http 80 GET x.test/old/p?q=1": [" 302 ", "location: http://x.test/new/p?q=1\r"]}
  HTTPRoutePathRewrite:
    rules: [{filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /new}}}], backendRefs: *a}]
    checks: {"http 80 GET x.test/old?q=1": ["GET /new?q=1]"]}
  HTTPRoutePortRedirect:
    rules: [{filters: [{type: RequestRedirect, requestRedirect: {port: 8083}}]}]
    checks: {http 80 GET x.test/p: ["location: http://x.test:8083/p\r"]}
  HTTPRouteQueryParamMatching:
    rules: [{matches: [{queryParams: [{name: animal, value: whale}]}], backendRefs: *b}, {backendRefs: *a}]
    checks: {"http 80 GET x.test/?animal=whale": ["[b "], "http 80 GET x.test/?animal=Whale": ["[a "]}
  HTTPRouteRequestMirror:
    rules: [{filters: [{type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}}}], backendRefs: *a}]
    checks: {http 80 GET x.test/p: ["[a ", received b /p]}
  HTTPRouteRequestMultipleMirrors:
    rules:
    - filters: [{type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}}}, {type: RequestMirror, requestMirror: {backendRef: {name: h2c, port: 80}}}]
      backendRefs: *a
    checks: {http 80 GET x.test/p: ["[a ", received b /p, received h2c /p]}
  HTTPRouteRequestPercentageMirror:
    rules:
    - filters:
      - {type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}, percent: 0}}
      - {type: RequestMirror, requestMirror: {backendRef: {name: h2c, port: 80}, fraction: {numerator: 7, denominator: 7}}}
      backendRefs: *a
    checks: {http 80 GET x.test/p: ["[a ", received h2c /p, not b /p]}
  HTTPRouteRequestTimeout:
    rules: [{timeouts: {request: 100ms}, backendRefs: *a}]
    checks: {http 80 GET x.test/hang: [" 504 "]}
  HTTPRouteResponseHeaderModification:
    rules: [{filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: x-set, value: "1"}], remove: [x-backend]}}], backendRefs: *a}]
    checks: {http 80 GET x.test/: ["x-set: 1", not x-backend]}
  HTTPRouteRetry:
    rules:
    - {matches: [{path: {type: Exact, value: /fail-once}}], retry: {codes: [500], attempts: 1}, backendRefs: *a}
    - {retry: {codes: [503], attempts: 1}, backendRefs: *a}
    checks: {http 80 GET x.test/fail-once: [" 200 "], http 80 GET x.test/fail-once-unlisted: [" 500 "]}
  HTTPRouteRetryBackendTimeout:
    rules: [{timeouts: {backendRequest: 2s}, retry: {attempts: 3}, backendRefs: *a}]
    checks: {http 80 GET x.test/hang-once: [" 200 "]}
  HTTPRouteRetryConnectionError:
    rules: [{retry: {attempts: 1}, backendRefs: *a}]
    checks: {http 80 GET x.test/close-once: [" 200 "]}
  HTTPRouteSchemeRedirect:
    rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]
    checks: {http 80 GET x.test/p: ["location: https://x.test/p\r"]}
  ListenerSet:
    gateway: {allowedListeners: {namespaces: {from: Same}}}
    objects:
    - {kind: ListenerSet, parentRef: {name: g}, listeners: [{name: more, port: 8080, protocol: HTTP}]}
    - {kind: HTTPRoute, parentRefs: [{kind: ListenerSet, name: o0}], rules: *all}
    checks: {http 8080 GET x.test/: ["[a "], http 80 GET x.test/: [" 404 "]}
  ReferenceGrant:
    objects:
    - {kind: HTTPRoute, hostnames: [granted.test], rules: &foreign [{backendRefs: [{namespace: other, name: c, port: 80}]}]}
    - {kind: GRPCRoute, hostnames: [denied.test], rules: *foreign}
    - kind: ReferenceGrant
      namespace: other
      from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}]
      to: [{kind: Service, name: c}]
    checks: {http 80 GET granted.test/: ["[c "], grpc 80 POST denied.test/s/m: ["not [c "]}
  TCPRoute:
    gateway: {listeners: [{name: tcp, port: 9000, protocol: TCP}]}
    objects: [{kind: TCPRoute, rules: *all}]
    checks: {tcp 9000 GET x.test/: ["[a ", not x-forwarded]}
  TLSRoute:
    gateway: {listeners: [{name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}}]}
    objects: [{kind: TLSRoute, hostnames: [x.test], rules: [{backendRefs: *secure}]}]
    checks: {"mutual:x.test 443 GET x.test/": ["[secure mutual "], "tls:y.test 443 GET y.test/": ["not [secure"]}
  TLSRouteModeMixed:
    gateway:
      listeners:
      - {name: passed, port: 8443, protocol: TLS, hostname: passed.test, tls: {mode: Passthrough}}
      - {name: ended, port: 8443, protocol: TLS, hostname: ended.test, tls: *terminate}
    objects:
    - {kind: TLSRoute, hostnames: [passed.test], rules: [{backendRefs: *secure}]}
    - {kind: TLSRoute, hostnames: [ended.test], rules: *all}
    checks: {"tls:passed.test 8443 GET x.test/": ["[secure tls "], "tls:ended.test 8443 GET x.test/": ["[a "]}
  TLSRouteModeTerminate:
    gateway: {listeners: [{name: tls, port: 8443, protocol: TLS, tls: *terminate}]}
    objects: [{kind: TLSRoute, hostnames: [x.test], rules: *all}]
    checks: {"tls:x.test 8443 GET x.test/": ["[a ", not x-forwarded]}
  UDPRoute:
    gateway: {listeners: [{name: udp, port: 9000, protocol: UDP}]}
    objects: [{kind: UDPRoute, rules: [{backendRefs: [{name: udp, port: 80}]}]}]
    checks: {udp 9000: [datagram]}
