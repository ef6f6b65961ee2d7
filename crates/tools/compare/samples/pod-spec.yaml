# Merge patches on the pod spec {containers: [{name: c, image: "i:1"}]}, valid in a Pod and in every pod template.
- containers:
  - {name: c, image: "i:1", command: [sh, -c], args: [a, $(B)], workingDir: /w, imagePullPolicy: Never}
  - {name: d, image: i, stdin: true, stdinOnce: true, tty: true, terminationMessagePath: /m,
     terminationMessagePolicy: FallbackToLogsOnError}
- containers: [{name: c, image: "i:1", env: [{name: A, value: a},
    {name: B, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: "metadata.labels['a']"}}},
    {name: C, valueFrom: {resourceFieldRef: {containerName: c, resource: limits.cpu, divisor: 1m}}}]}]
- containers: [{name: c, image: "i:1", env: [{name: A, valueFrom: {configMapKeyRef: {name: m, key: k, optional: true}}},
    {name: B, valueFrom: {secretKeyRef: {name: s, key: k, optional: false}}}]}]
- containers: [{name: c, image: "i:1", envFrom: [{prefix: P_, configMapRef: {name: m, optional: true}},
    {secretRef: {name: s, optional: true}}]}]
- containers: [{name: c, image: "i:1", ports: [{name: http, containerPort: 80},
    {name: dns, containerPort: 53, protocol: UDP, hostPort: 5353, hostIP: 127.0.0.1}]}]
- containers: [{name: c, image: "i:1", livenessProbe: {exec: {command: [ok]}, initialDelaySeconds: 1, timeoutSeconds: 2,
    periodSeconds: 3, successThreshold: 1, failureThreshold: 4, terminationGracePeriodSeconds: 5}}]
- containers: [{name: c, image: "i:1", readinessProbe: {successThreshold: 2,
    httpGet: {path: /r, port: http, host: 127.0.0.1, scheme: HTTPS, httpHeaders: [{name: X-A, value: a}]}}}]
- containers: [{name: c, image: "i:1", startupProbe: {tcpSocket: {port: 1, host: 127.0.0.1}}}]
- containers: [{name: c, image: "i:1", livenessProbe: {grpc: {port: 1, service: s}}}]
- containers: [{name: c, image: "i:1", lifecycle: {postStart: {exec: {command: [a]}}, preStop: {sleep: {seconds: 5}}}}]
- containers: [{name: c, image: "i:1", lifecycle: {postStart: {httpGet: {port: 1}}, preStop: {tcpSocket: {port: 1}}}}]
- containers: [{name: c, image: "i:1", resources: {requests: {cpu: 100m, memory: 64Mi, ephemeral-storage: 1G},
    limits: {cpu: "1", memory: 128Mi, ephemeral-storage: 2G}}}]
- containers: [{name: c, image: "i:1", resources: {limits: {cpu: "0.5", memory: 1Gi, a.test/device: "1"}}}]
- containers: [{name: c, image: "i:1", resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired},
    {resourceName: memory, restartPolicy: NotRequired}]}]
- resources: {requests: {cpu: 500m, memory: 64Mi}, limits: {cpu: "1", memory: 128Mi}}
- {resources: {limits: {cpu: "1"}}, containers: [{name: c, image: "i:1", resources: {requests: {cpu: 100m}}}]}
- containers: [{name: c, image: "i:1", securityContext: {runAsUser: 1, runAsGroup: 2, runAsNonRoot: true,
    readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, privileged: false, procMount: Default,
    capabilities: {add: [NET_BIND_SERVICE], drop: [ALL]}, seLinuxOptions: {level: s0},
    seccompProfile: {type: RuntimeDefault}, appArmorProfile: {type: Unconfined}}}]
- securityContext: {runAsUser: 1, runAsGroup: 2, runAsNonRoot: true, fsGroup: 3, fsGroupChangePolicy: OnRootMismatch,
    supplementalGroups: [4, 5], supplementalGroupsPolicy: Strict}
- securityContext: {sysctls: [{name: kernel.shm_rmid_forced, value: "1"}, {name: net.core.somaxconn, value: "9"}]}
- securityContext: {seLinuxOptions: {user: u, role: r, type: t, level: "s0:c1"}, seLinuxChangePolicy: Recursive}
- securityContext: {seccompProfile: {type: Localhost, localhostProfile: p}, appArmorProfile: {type: RuntimeDefault}}
- {hostUsers: false, containers: [{name: c, image: "i:1", securityContext: {procMount: Unmasked}}]}
- affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
    {matchExpressions: [{key: a, operator: In, values: [a, b]}, {key: b, operator: Gt, values: ["1"]}]},
    {matchFields: [{key: metadata.name, operator: In, values: [absent]}]}]}}}
- affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 10, preference: {matchExpressions: [{key: a, operator: Exists}]}}]}}
- affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, namespaces: [a],
    labelSelector: {matchLabels: {a: b}}, namespaceSelector: {matchLabels: {c: d}}, matchLabelKeys: [app],
    mismatchLabelKeys: [tenant]}]}}
- affinity: {podAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 1, podAffinityTerm: {topologyKey: zone, labelSelector: {}}}]}}
- affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname,
    labelSelector: {matchExpressions: [{key: a, operator: NotIn, values: [b]}]}}]}}
- affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 100, podAffinityTerm: {topologyKey: zone, labelSelector: {matchLabels: {a: b}}}}]}}
- topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {a: b}},
     minDomains: 2, nodeAffinityPolicy: Ignore, nodeTaintsPolicy: Honor, matchLabelKeys: [app]}
  - {maxSkew: 2, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway, labelSelector: {}}
- tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 9},
    {key: c, operator: Exists}]
- {nodeSelector: {a: b}, schedulerName: other, schedulingGates: [{name: a.test/a}, {name: b}]}
- {priorityClassName: system-cluster-critical, priority: 2000000000, preemptionPolicy: PreemptLowerPriority}
- {dnsPolicy: None, dnsConfig: {nameservers: [127.0.0.1], searches: [a.test],
    options: [{name: ndots, value: "2"}, {name: edns0}]}}
- {hostname: h, subdomain: s, setHostnameAsFQDN: true, dnsPolicy: Default}
- hostAliases: [{ip: 192.0.2.1, hostnames: [a, b.test]}, {ip: "2001:db8::1", hostnames: [c]}]
- {hostNetwork: true, hostPID: true, hostIPC: true, dnsPolicy: ClusterFirstWithHostNet,
   containers: [{name: c, image: "i:1", ports: [{containerPort: 80}]}]}
- {shareProcessNamespace: true, enableServiceLinks: false, terminationGracePeriodSeconds: 5}
- {serviceAccountName: default, serviceAccount: default, automountServiceAccountToken: false}
- imagePullSecrets: [{name: a}, {name: b}]
- readinessGates: [{conditionType: a.test/ready}]
- os: {name: linux}
- os: {name: windows}
- initContainers: [{name: a, image: "i:1", command: [a]}, {name: b, image: i, resources: {limits: {cpu: "1"}}}]
- initContainers: [{name: s, image: "i:1", restartPolicy: Always, startupProbe: {exec: {command: [a]}},
    readinessProbe: {tcpSocket: {port: 1}}, lifecycle: {preStop: {sleep: {seconds: 1}}}}]
- volumes: [{name: v, emptyDir: {}}, {name: w}]
  containers: [{name: c, image: "i:1", volumeMounts: [{name: w, mountPath: /w, subPathExpr: $(A)},
    {name: v, mountPath: /v, subPath: s, readOnly: true, recursiveReadOnly: IfPossible, mountPropagation: None}]}]
- volumes: [{name: v, hostPath: {path: /absent, type: Directory}}]
  containers: [{name: c, image: "i:1", securityContext: {privileged: true},
    volumeMounts: [{name: v, mountPath: /v, mountPropagation: Bidirectional}]}]
- volumes: [{name: v, persistentVolumeClaim: {claimName: a, readOnly: true}},
    {name: w, persistentVolumeClaim: {claimName: b}}]
  containers: [{name: c, image: "i:1", volumeDevices: [{name: v, devicePath: /dev/v}, {name: w, devicePath: /dev/w}]}]
- volumes: [{name: v, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]
- volumes: [{name: v, configMap: {name: m, optional: true, defaultMode: 256, items: [{key: k, path: p, mode: 288}]}}]
- volumes: [{name: v, secret: {secretName: s, optional: true, defaultMode: 256, items: [{key: k, path: p/q}]}}]
- volumes: [{name: v, downwardAPI: {defaultMode: 256, items: [{path: a, mode: 288, fieldRef: {fieldPath: metadata.uid}},
    {path: b, resourceFieldRef: {containerName: c, resource: requests.memory, divisor: 1Mi}}]}}]
- volumes: [{name: v, projected: {defaultMode: 256, sources: [
    {configMap: {name: m, optional: true, items: [{key: k, path: a}]}},
    {secret: {name: s, optional: true, items: [{key: k, path: b}]}}]}}]
- volumes: [{name: v, projected: {sources: [{downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.uid}}]}}]}}]
- serviceAccountName: default
  volumes: [{name: v, projected: {sources: [{serviceAccountToken: {path: t, audience: a, expirationSeconds: 600}}]}}]
- volumes: [{name: v, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}, annotations: {c: d}},
    spec: {accessModes: [ReadWriteOnce], storageClassName: claims, resources: {requests: {storage: 1Gi}}}}}}]
- volumes: [{name: v, csi: {driver: a.test, readOnly: true, fsType: ext4, volumeAttributes: {a: b},
    nodePublishSecretRef: {name: s}}}]
- volumes: [{name: v, nfs: {server: 127.0.0.1, path: /e, readOnly: true}}]
# What Balsa ignores, refuses or keeps Pending.
- securityContext: {appArmorProfile: {type: Localhost, localhostProfile: p}}
- securityContext: {windowsOptions: {gmsaCredentialSpecName: g, gmsaCredentialSpec: s, hostProcess: false}}
- containers: [{name: c, image: "i:1", securityContext: {windowsOptions: {runAsUserName: u}}}]
- containers: [{name: c, image: "i:1", resources: {limits: {memory: 1Gi, hugepages-2Mi: 4Mi}}}]
- resources: {limits: {memory: 1Gi, hugepages-2Mi: 4Mi}}
- resourceClaims: [{name: a, resourceClaimName: a}, {name: b, resourceClaimTemplateName: b}]
  containers: [{name: c, image: "i:1", resources: {claims: [{name: a, request: r}, {name: b}]}}]
- volumes: [{name: v, awsElasticBlockStore: {volumeID: v, fsType: ext4, partition: 1, readOnly: true}}]
- volumes: [{name: v, azureDisk: {diskName: d, diskURI: "https://127.0.0.1:1/d", cachingMode: None, fsType: ext4,
    kind: Dedicated, readOnly: true}}]
- volumes: [{name: v, azureFile: {secretName: s, shareName: s, readOnly: true}}]
- volumes: [{name: v, cephfs: {monitors: ["127.0.0.1:1"], path: /p, user: u, secretFile: /s, secretRef: {name: s},
    readOnly: true}}]
- volumes: [{name: v, cinder: {volumeID: v, fsType: ext4, readOnly: true, secretRef: {name: s}}}]
- volumes: [{name: v, fc: {targetWWNs: [w], lun: 1, fsType: ext4, readOnly: true}}, {name: w, fc: {wwids: [w]}}]
- volumes: [{name: v, flexVolume: {driver: a/b, fsType: ext4, secretRef: {name: s}, readOnly: true, options: {a: b}}}]
- volumes: [{name: v, flocker: {datasetName: d}}, {name: w, flocker: {datasetUUID: u}}]
- volumes: [{name: v, gcePersistentDisk: {pdName: d, fsType: ext4, partition: 1, readOnly: true}}]
- volumes: [{name: v, gitRepo: {repository: "https://127.0.0.1:1/r", revision: r, directory: d}}]
- volumes: [{name: v, glusterfs: {endpoints: e, path: p, readOnly: true}}]
- volumes: [{name: v, iscsi: {targetPortal: "127.0.0.1:1", iqn: "iqn.2020-01.test.a:t", lun: 1, iscsiInterface: i,
    fsType: ext4, readOnly: true, portals: ["127.0.0.1:1"], chapAuthDiscovery: true, chapAuthSession: true,
    secretRef: {name: s}, initiatorName: "iqn.2020-01.test.a:i"}}]
- volumes: [{name: v, photonPersistentDisk: {pdID: d, fsType: ext4}}]
- volumes: [{name: v, portworxVolume: {volumeID: v, fsType: ext4, readOnly: true}}]
- volumes: [{name: v, quobyte: {registry: "127.0.0.1:1", volume: v, readOnly: true, user: u, group: g, tenant: t}}]
- volumes: [{name: v, rbd: {monitors: ["127.0.0.1:1"], image: i, fsType: ext4, pool: p, user: u, keyring: /k,
    secretRef: {name: s}, readOnly: true}}]
- volumes: [{name: v, scaleIO: {gateway: "https://127.0.0.1:1/", system: s, secretRef: {name: s}, sslEnabled: true,
    protectionDomain: d, storagePool: p, storageMode: ThickProvisioned, volumeName: v, fsType: ext4, readOnly: true}}]
- volumes: [
    {name: v, storageos: {volumeName: v, volumeNamespace: a, fsType: xfs, readOnly: true, secretRef: {name: s}}}]
- volumes: [{name: v, vsphereVolume: {volumePath: p, fsType: ext4, storagePolicyName: p, storagePolicyID: i}}]
