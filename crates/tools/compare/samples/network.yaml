# Valid samples of Services, their endpoints and the kinds of networking.k8s.io.
- apiVersion: v1
  kind: Service
  minimal: {spec: {ports: [{port: 80}]}}
  variants:
  - spec: {type: LoadBalancer, selector: {app: a}, ports: [{name: http, port: 80, targetPort: http, appProtocol: http},
        {name: dns, port: 53, targetPort: 5353, protocol: UDP}],
      externalIPs: ["13.${net}.1"], sessionAffinity: ClientIP, sessionAffinityConfig: {clientIP: {timeoutSeconds: 60}},
      loadBalancerIP: "13.${net}.2", loadBalancerClass: a.test/other, loadBalancerSourceRanges: [192.0.2.0/24],
      allocateLoadBalancerNodePorts: false, externalTrafficPolicy: Cluster, internalTrafficPolicy: Local,
      publishNotReadyAddresses: true, ipFamilies: [IPv4], ipFamilyPolicy: SingleStack, trafficDistribution: PreferClose}
  - spec: {type: NodePort, ports: [{port: 80, protocol: SCTP, nodePort: 0}]}
  - spec: {type: LoadBalancer, loadBalancerClass: a.test/other, externalTrafficPolicy: Local, healthCheckNodePort: 0}
  - spec: {clusterIP: None, clusterIPs: [None], ports: null}
  - spec: {type: ExternalName, externalName: a.test, ports: null}
  - spec: {selector: {app: a}, ipFamilyPolicy: PreferDualStack, trafficDistribution: PreferSameNode}
  - metadata: {annotations: {service.kubernetes.io/topology-mode: Auto}}
  statuses:
  - status: {conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"}]}
  - {variant: 0, status: {loadBalancer: {ingress: [
            {ip: 192.0.2.1, ipMode: Proxy, ports: [{port: 80, protocol: TCP, error: a.test/E}]}, {hostname: a.test}]}}}
- apiVersion: v1
  kind: Endpoints
  minimal: {}
  variants:
  - subsets: [{addresses: [{ip: 192.0.2.1, hostname: h, nodeName: absent, targetRef: {kind: Pod, name: p}}],
        notReadyAddresses: [{ip: 192.0.2.2}],
        ports: [{name: http, port: 80, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]}]
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  minimal: {addressType: IPv4}
  variants:
  - {endpoints: [{addresses: [192.0.2.1], conditions: {ready: true, serving: true, terminating: false}, hostname: h,
          nodeName: absent, zone: z, targetRef: {kind: Pod, name: p}}, {addresses: [192.0.2.2]}],
      ports: [{name: http, port: 80, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]}
  - {addressType: IPv6, endpoints: [{addresses: ["2001:db8::1"]}]}
  - {addressType: FQDN, endpoints: [{addresses: [a.test]}]}
  - endpoints: [{addresses: [192.0.2.1], deprecatedTopology: {a: b}}]
  - endpoints: [{addresses: [192.0.2.1], hints: {forZones: [{name: z}], forNodes: [{name: absent}]}}]
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  minimal: {spec: {defaultBackend: {service: {name: s, port: {number: 80}}}}}
  variants:
  - spec: {ingressClassName: absent, tls: [{hosts: ["${ns}.test"], secretName: s}], rules: [{host: "${ns}.test",
          http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: s, port: {name: http}}}},
            {path: /b, pathType: Exact, backend: {service: {name: t, port: {number: 81}}}}]}}]}
  - spec: {defaultBackend: null, rules: [{host: "*.${ns}.test",
          http: {paths: [{pathType: ImplementationSpecific, backend: {service: {name: s, port: {number: 80}}}}]}}]}
  - spec: {defaultBackend: {service: null, resource: {apiGroup: absent.test, kind: Absent, name: a}}}
  statuses:
  - status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ports: [{port: 80, protocol: TCP, error: a.test/E}]},
          {hostname: a.test}]}}
- apiVersion: networking.k8s.io/v1
  kind: IngressClass
  minimal: {spec: {controller: a.test/c}}
  variants:
  - spec: {controller: a.test/other/c}
  - spec: {parameters: {apiGroup: absent.test, kind: Absent, name: a, scope: Namespace, namespace: "${ns}"}}
  - spec: {parameters: {kind: Absent, name: a}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  minimal: {}
  variants:
  - spec: {podSelector: {matchLabels: {a: b}}, policyTypes: [Ingress, Egress],
      ingress: [{from: [{podSelector: {matchLabels: {a: b}}, namespaceSelector: {matchLabels: {a: b}}}],
          ports: [{port: http}]}], egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}],
          ports: [{protocol: UDP, port: 53, endPort: 54}]}]}
  - spec: {ingress: [{from: [{ipBlock: {cidr: "2001:db8::/32"}}]}], egress: [{}]}
- apiVersion: networking.k8s.io/v1
  kind: ServiceCIDR
  minimal: {spec: {cidrs: ["11.${net}.0/24"]}}
  statuses:
  - status: {conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"}]}
- apiVersion: networking.k8s.io/v1
  kind: IPAddress
  minimal: {metadata: {name: "14.${net}.1"}, spec: {parentRef: {resource: absents, name: a}}}
  variants:
  - spec: {parentRef: {group: absent.test, namespace: "${ns}"}}
