# The accepted differences. Each reason is a quotation from docs/reference/kubernetes-differences.md.
# A pattern is searched in "CASE | STEP | PATH: KUBERNETES != BALSA". Line breaks in a pattern are removed.
# An error is shown as "code: KUBERNETES != BALSA (MESSAGE OF KUBERNETES) (MESSAGE OF BALSA)". `src/ledger/` has the other keys.

- ground: deliberate
  reason: Removing `maxSurge` keeps each node's last pod
  matches:
  - '^DaemonSet[^|]*\| updateStrategy=(null|\{\}|\{"type":"OnDelete"\}|\S+"50%"\}\}) \| state\.pods: "([^",]+, ){3,}[^"]* deleting[^"]*" != "([^",]+, ){3,}'
  consequences:
  - '^state\.DaemonSet\.x\.status\.(numberAvailable|numberUnavailable|numberReady|updatedNumberScheduled): '
  diverges: true
- ground: deliberate
  reason: The default class provisions
  matches:
  - '^\w+ PersistentVolumeClaim .*body\.spec\.storageClassName: absent != "local"$'
- ground: deliberate
  reason: Built-in controllers manage no fields
  matches:
  - '^apply PodDisruptionBudget \| patch \| \S+managedFields\.compare-\w/Update/\S+: \{\} != absent$'
  consequences:
  - '^(body\.metadata\.managedFields|conflicts)\.'
  diverges: true
- ground: deliberate
  reason: without a feature gate
  matches:
  - '^\w+ HorizontalPodAutoscaler .*code: 422 != 20[01] \(\S+ \S+ is invalid: spec\.minReplicas: Invalid value: 0: '
- ground: deliberate
  reason: An apply of a field that would be pruned fails
  matches:
  - '^custom apply .*code: (20[01]|409|422) != 400 .*unknown field "spec\.e"'
- ground: deliberate
  reason: Managers are tracked alike in all versions
  matches:
  - '^custom apply .*across versions[^|]*\| (code: 409 != (200|422)|conflicts\.\S+: true != absent|body\.metadata\.managedFields\S+: absent != \{\})'
  consequences:
  - '^(body\.metadata\.managedFields|conflicts)\.'
  diverges: true
- ground: deliberate
  reason: One that never started stays `waiting`
  matches:
  - 'state\.main\.state: "terminated ContainerStatusUnknown 137" != "waiting PodInitializing"$'
- ground: deliberate
  reason: The rollout of a DaemonSet does not wait for a pod on a node that it has left
  matches:
  - '^DaemonSet with an excluded node \| \{spec:\{template.*state\.pods: ".* deleting.*" != ".* deleting.* deleting'
  consequences:
  - '^state\.DaemonSet\.x\.status\.(numberAvailable|numberUnavailable|numberReady|updatedNumberScheduled): '
  diverges: true
- ground: deliberate
  reason: A Job that is being deleted gets no outcome
  matches:
  - '^Job \| delete Foreground \| state\.Job\.x\.status\.conditions\.(SuccessCriteriaMet|FailureTarget): .* != absent$'
  consequences:
  - '^state\.Job\.x\.status\.(conditions\.(Complete|Failed)|completionTime): .* != absent$'
  diverges: true
- ground: deliberate
  reason: A change that the server discards has no manager
  matches:
  - '^custom apply \| patch apply.*managedFields\S+\.f:spec\.\S+\.f:metadata\.f:labels: \{\} != absent$'
  - '^apply Namespace \| patch apply \| conflicts\.\.spec\.finalizers: true != absent$'
  - '^apply Namespace \| patch \| \S+managedFields\S+\.f:spec\.f:finalizers: '
  - '^apply Service \| patch.*(f:spec\.f:|conflicts\.\.spec\.)internalTrafficPolicy: '
  consequences:
  - '^(body\.metadata\.managedFields|conflicts)\.'
  diverges: true
- ground: deliberate
  reason: The claims of a StatefulSet follow its retention policy at once
  matches:
  - '^StatefulSet \| (persistentVolumeClaimRetentionPolicy=|ordinals=|\{spec:\{replicas).* \| state\.PersistentVolumeClaim\.\S+\.owners\.\w+: ("\[true,true\]" != absent|absent != "\[true,true\]")$'
  cause: retention-policy
  diverges: true
- ground: deliberate
  reason: keeps the size annotations of all of them current
  matches:
  - '^Deployment with Recreate \| \{spec:\{replicas:\d\}\} \| state\.ReplicaSet\.\S+/desired-replicas: '
  consequences:
  - '^state\.ReplicaSet\.\S+/max-replicas: '
  diverges: true
- ground: deliberate
  reason: A `Recreate` Deployment keeps a ReplicaSet until its pods have exited
  matches:
  - '^Deployment with Recreate \| (paused=true|revisionHistoryLimit=0) \| state\.Deployment\.x\.status\.terminatingReplicas: 0 != [1-9]$'
  consequences:
  - '^state\.ReplicaSet\.\S+: absent != '
  diverges: true
- ground: deliberate
  reason: The deletion of a CustomResourceDefinition follows its propagation policy
  matches:
  - '^(verbs|admission) CustomResourceDefinition \| delete.*metadata\.finalizers: .* != .*"(orphan|foregroundDeletion)"'
  diverges: true
- ground: deliberate
  reason: '`namespaces/finalize` changes no metadata'
  matches:
  - '^subresources Namespace \| update finalize .* \| body\.metadata\.(labels|annotations)\.a: "b" != absent$'
  diverges: true
- ground: deliberate
  reason: A stored object can be updated although it breaks a newer rule
  matches:
  - '^custom changes \| update /(status|metadata).*code: 422 != 200 .*spec: Too many: 4: must have at most 3'
  - '^custom changes \| update /(status|metadata|\S*unknown=|\S+ unchanged).*code: 422 != 200 .*spec\.none: Required value'
  - '^custom changes .*code: 422 != 200 .*failed rule: false\) \(.*failed rule: false'
- ground: deliberate
  reason: At a first apply, the fields of the spec get the manager `before-first-apply`
  matches:
  - 'after a reset and a subresource[^|]*\| code: 422 != 200 .*Invalid value: null: `selector` does not match'
  - 'patch status apply.*code: 409 != 200 .*"before-first-apply" with subresource "status"'
  - 'after a reset and a subresource[^|]*\| (code: (200|409|422) != (200|409|422) .*"before-first-apply"|conflicts\.\.)'
  consequences:
  - '^(body\.metadata\.managedFields|conflicts)\.'
  diverges: true
- ground: deliberate
  reason: A CSIDriver has no generation
  matches:
  - '^\w+ CSIDriver .*metadata\.generation: \d != absent$'
- ground: deliberate
  reason: '`autoscaling/v1` has no `autoscaling.alpha.kubernetes.io` annotations'
  matches:
  - 'annotations\.autoscaling\.alpha\.kubernetes\.io/current-metrics: .* != absent$'
  - '^admission HorizontalPodAutoscaler .*\.annotations\.autoscaling\.(alpha\.kubernetes\.io/\S+: .* != absent$|balsa\.dev/v2-spec: absent != )'
  - '^admission HorizontalPodAutoscaler .*reviews\.autoscaling-v2\.\S+\.currentMetrics\.resource\.current\.averageValue: "0" != absent$'
  - '^admission HorizontalPodAutoscaler .*policy\.\w+\.metadata\.annotations: "set" != absent$'
- ground: deliberate
  reason: A StatefulSet replaces a pod of an abandoned revision that is not ready. It also updates its only pod if no container runs in it
  matches:
  - '^StatefulSet \| .* \| state\.pods: '
  cause: stuck-pod
  consequences:
  - '^state\.StatefulSet\.x\.status\.currentReplicas: 1 != absent$'
  diverges: true
- ground: deliberate
  reason: Users have no `extra` attributes, and discovery has no `storageVersionHash`
  matches:
  - 'patch CertificateSigningRequestSpec\.extra absent \| code: 200 != 422'
  - 'body\S*\.spec\.extra\.authentication\.kubernetes\.io/credential-id: '
  - '\| discovery \| body\.resources\.\w+\.storageVersionHash: '
- ground: deliberate
  reason: Balsa does not add the empty values that Go writes for unset fields
  matches:
  - '[tT]emplates?\.metadata\.ownerReferences\.\w+: "" != absent$'
  - '^apply \w+ .*code: 409 != (200|422) .*1 conflict: conflict with "[\w-]+" using \S+ \S+\.projected\.sources\)'
  - '^fields DaemonSet \| \w+ DaemonSetUpdateStrategy\.rollingUpdate=.*\.max(Surge|Unavailable): 0 != absent$'
  - 'CustomResourceDefinitionVersion\.(served|storage)(=null| absent) \| body\.metadata\.generation: 1 != 2$'
  - 'managedFields\.\S+/Update/\S+\.f:(jobTemplate|template)\.f:metadata: absent != \{\}$'
  - '^apply EndpointSlice .*body\.metadata\.generation: '
  - 'managedFields\.\S+/Update/\S+\.f:(topologyKeys|projected\.f:sources|labels|annotations|finalizers): \{\} != absent$'
  - '^apply PersistentVolumeClaim .*(code: 409 != 200 .*1 conflict.*\.spec\.dataSource\)|conflicts\.\.spec\.dataSource: true != absent)'
  - 'Endpoint\.conditions(=\S+| absent) \| body\.metadata\.generation: 1 != 2$'
  - 'managedFields\.\S+/Update/\S+\.f:spec: absent != \{\}$'
  - |
    \| body(\S*\.)?(\w*Time|deprecated\w+Timestamp|conditions|currentMetrics|endpoints|ports|rules|limits|drivers
    |topologyKeys|sources|names|requests|devices|boundObjectRef|startedAt|finishedAt|time|rows|items|storedVersions
    |nodeSelectorTerms|verbs|apiGroup|disruptedPods\.\w+|extra\.\w+): null != (absent|\[\])$
  - |
    \| body(\S*\.)?(spec|status|metadata|source|deprecatedSource|involvedObject|regarding|state|lastState|conditions|current
    |preference|loadBalancer|spec\.podSelector|resources|port|user): \{\} != absent$
  - '\| body\.status\.(nodeInfo|daemonEndpoints|addresses|conditions|currentMetrics|\w+Statuses|volumesAttached|runtimeHandlers|modifyVolumeStatus|loadBalancer|acceptedNames)\.\S+: (""|0|false) != absent$'
  - '\| (create|update status).* \| body\.status\.\w+: (0|false) != absent$'
  - '\| established \| status\.acceptedNames\.\w+: "" != absent$'
  - |
    \.(reporting(Component|Instance)|forZones\.name|sysctls\.value|httpHeaders\.value|tokenRequests\.audience|grpc\.service
    |ordinals\.start|sleep\.seconds|versions\.(served|storage)|requirements\.operator|resourceFieldRef\.divisor|revision
    |metadata\.continue): (""|0|"0"|false) != absent$
  - 'allowWatchBookmarks=true \| body\.events\.object\.\S+: ((""|0|"0"|false|\{\}|null) != absent|absent != null)$'
  - 'managedFields\.\S+/Update/\S+\.\.: absent != \{\}$'
- ground: accepted-earlier
  reason: '`items` keeps unknown keywords'
  matches:
  - 'JSONSchemaProps\.items=\{"unknown":1\} \| body\S+\.items\.unknown: absent != 1$'
- ground: accepted-earlier
  reason: A custom resource also gets the defaults of the version in which it is read
  matches:
  - '^custom changes \| get \| body\.spec\.f: absent != "a"$'
  diverges: true
- ground: accepted-earlier
  reason: '`$patch` also works within the selector of a PodDisruptionBudget'
  matches:
  - '^verbs PodDisruptionBudget \| patch strategic /spec/selector\S*/\$\w+='
  diverges: true
- ground: accepted-earlier
  reason: "Nothing is pruned below `additionalProperties: true`"
  matches:
  - 'define \{"additionalProperties":true\} \| code: 422 != 201 .*must not have unknown fields'
- ground: accepted-earlier
  reason: removes no manager of an equal value
  matches:
  - 'after a scale[^|]*\| body\.metadata\.managedFields\.compare-\w/(Update|Apply/scale)/\S+: absent != \{\}$'
  consequences:
  - '^(body\.metadata\.managedFields|conflicts)\.'
  diverges: true
- ground: accepted-earlier
  reason: '`/api/v1` has an `apiVersion`'
  matches:
  - '\| discovery \| body\.apiVersion: absent != "v1"$'
- ground: deliberate
  reason: CEL compares fields without a schema exactly, and applies the schema to an optional `oldSelf`
  matches:
  - '^custom .*code: (422 != 20[01]|422 != 409|20[01] != 422) .*compares untyped fields'
- ground: accepted-earlier
  reason: A pod's update can leave out what admission added
  cause: pod-kept
  matches:
  - '^apply Pod \| patch( with empty settings)? \| code: 422 != 200 .*spec: Forbidden: pod updates.*@@ -\d+,\d{2,} \+\d+,[67] @@'
  - '^\w+ Pod \| (update|patch) (PodSpec\.(\w*[cC]ontainers|volumes)=|Pod\.spec=|Container\.volumeMounts=|as created|another sample|strategic).*code: 422 != 200 .*spec(\.tolerations)?: Forbidden'
- ground: accepted-earlier
  reason: A malformed image name without a tag gets the pull policy `Always`
  matches:
  - 'Container\.image=.*imagePullPolicy: "IfNotPresent" != "Always"$'
- ground: accepted-earlier
  reason: Numbers are not limited or rounded to the types of Go
  matches:
  - '^custom .*=(1e\+30|9223372036854775807) .*code: 422 != 20[01] .*should be a multiple of'
  - 'code: (400|422) != (20[01]|422) .*cannot unmarshal number -?\d{10,} into Go struct field \S*([mM]ax|[mM]in|[pP]ort)\w* of type int32'
  - '\.(maximum|minimum|multipleOf): -?(9223372036854776000|9\.223372036854776e\+18) != '
  - 'ObjectMeta\.generation=-\d+ \| code: 422 != 201'
- ground: accepted-earlier
  reason: An apply to `/scale` does not conflict with a default
  matches:
  - '\| patch scale apply[^|]*\| code: 409 != 200 .*("before-first-apply" with subresource "scale"|with subresource "scale": \.spec\.replicas)'
- ground: accepted-earlier
  reason: An object or list that an apply empties stays empty
  matches:
  - '\| patch apply \S+/volumes/\d+/\w+=\{\} .*code: 200 != 422 .*Required value'
  - '^custom apply \| patch apply.*code: 200 != 422 .*Too many: 4: must have at most 3'
  - '^apply \w+ \| patch apply.* \| body(\.\w+)+: absent != \{\}$'
  - '^custom apply \| patch apply.* \| body\.spec\.\S+: (absent|null) != (\[\]|\{"[\w-]+":\[\]\})$'
  - '^(custom apply|apply \w+) \| patch (status )?apply.*(: null != \{\}$|code: 422 != 200 .*must be of type (object|array): "null")'
  consequences:
  - '^(body\.metadata\.managedFields|conflicts)\.'
  - '\.volumes\.emptyDir: \{\} != absent$'
  diverges: true
- ground: accepted-earlier
  reason: '`nullable` allows `null` outside an `enum`'
  matches:
  - '^custom .*code: 422 != 20[01] .*Unsupported value: null'
- ground: accepted-earlier
  reason: In a schema, a `null` entry is dropped, and a default is checked with the defaults below it
  matches:
  - '\| define.*code: 422 != 201 .*\.default\S*: .*failed rule: size\(self \+ oldSelf\)'
  - 'JSONSchemaProps\.anyOf=\[\{"type":"integer"\}.*code: 422 != 20[01]'
  - 'JSONSchemaProps\.\w+=\{(".*":null)?\} \| code: (422|599) != 20[01]'
  - '\| define.*code: 422 != 201 .*(\.default\.\S+: Required|fieldPath: .*must be a valid path|selectableFields: [^,]*may only be set)'
- ground: accepted-earlier
  reason: It keeps some empty values that Go omits
  matches:
  - '^apply EndpointSlice \| patch apply \| conflicts\.\.(endpoints|ports): absent != true$'
  - '^apply EndpointSlice .*code: 200 != 409 .*1 conflict: conflict with "before-first-apply" using \S+ \.(endpoints|ports)\)'
  - '^apply Event .*managedFields\S+\.f:(\w+Timestamp|eventTime|deprecatedSource|source): absent != \{\}$'
  - ' scale.* \| body\.(spec\.replicas: absent != 0|status\.selector: absent != "")$'
  - '\| body\.(status\.conditions|spec\.finalizers|spec\.extra|spec\.dataSource(Ref)?): absent != (\[\]|\{\})$'
- ground: accepted-earlier
  reason: The items of a list have `apiVersion` and `kind`, unless the client accepts protobuf
  matches: ['\| body\.items\.(kind|apiVersion): absent != ']
- ground: accepted-earlier
  reason: causes a warning that ends with `(Kubernetes rejects this)`
  matches:
  - '^\w+ HorizontalPodAutoscaler .*extra warning: status\.currentMetrics\S+\.metric\.name: '
  - '^\w+ (Service|ServiceCIDR|PersistentVolumeClaim) .*extra warning: \S*(conditions|dataSourceRef).*\(Kubernetes rejects this\)$'
- ground: accepted-earlier
  reason: causes a warning that ends with `(Kubernetes rejects this)`
  cause: warned
  matches:
  - 'code: 422 != 20[01] \(.*status\.(conditions|availableReplicas|(ready|current|updated)Replicas|hostIPs|allocatedResourceStatuses|acceptedNames|\w+Error\.message)\b'
  - |
    code: 422 != 20[01] \(.*[ .\[](shareProcessNamespace|dnsConfig\.searches|volumeDevices|os\.name|hostnameOverride|runtimeClassName|divisor
    |csi\.name|nodePublishSecretRef\.name|projected\S*: Invalid value: \S+ conflicting|localhostProfile|volumeClaimTemplate\.metadata|matchFields
    |managedBy|completions: Required|parallelism: Invalid value: \d{6,}|scaleTargetRef\.apiVersion|metric\.name|volumeAttributesClassName
    |dataSource(Ref)?|allowedTopologies|matchLabelExpressions|nodeAllocatableUpdatePeriodSeconds|topologyKeys|hints\.for(Nodes|Zones)
    |data\[ssh-privatekey)\b
  - '^\w+ (StorageClass|IngressClass) .*code: 422 != 20[01] \(.*parameters'
  - '^\w+ CSINode .*topologyKeys.*code: 422 != 20[01] \(.*spec\.drivers\[\d+\]: Duplicate'
  - '^\w+ RuntimeClass .*code: 422 != 20[01] \(.*scheduling\.tolerations'
  - '^\w+ Endpoints .*code: 422 != 20[01] \(.*\.nodeName: Invalid value: ""'
  - '^\w+ LimitRange .*code: 422 != 20[01] \(.*(\.type: Duplicate|maxLimitRequestRatio|storage)'
  - '^\w+ ResourceQuota .*code: 422 != 20[01] \(.*spec\.scope'
  - '^\w+ CertificateSigningRequest .*code: 422 != 20[01] \(.*spec\.(signerName|usages)'
  - '^\w+ APIService .*code: 422 != 20[01] \(.*local API(Service)?s may not'
  - |
    ^\w+ (Mutating|Validating)\w+ .*code: 422 != 20[01] \(.*(resourceNames\S*: Duplicate|matchConditions\S*\.name|admissionReviewVersions
    |reinvocationPolicy: Required|validationActions\S*: Duplicate|operations\S*: Unsupported value: "DELETE"|variables\S*\.name|must not contain line breaks)
  - |
    ^(custom \w+ \| define|\w+ CustomResourceDefinition ).*code: (400|422|599) != 20[01] \(.*(openAPIV3Schema|deprecationWarning|selectableFields
    |additionalPrinterColumns\S*\.format|conversionReviewVersions|subresources\.status|connection closed)
- ground: accepted-earlier
  reason: An update needs no name in its body
  matches:
  - 'code: 400 != (200|422) \(the name of the object \S+ based on URL\) was undeterminable'
  - '(APIService|RuntimeClass|CSINode|CSIDriver|VolumeAttachment|PodDisruptionBudget|CSIStorageCapacity|\| patch ).*code: 422 != 200 \(.*resourceVersion: .*must be specified for an update'
  - '^custom .*/kind=null.*code: (400|422) != (20[01]|409|422)'
- ground: accepted-earlier
  reason: Times can have any precision, and leap seconds
  matches: ['code: (400|422) != (20[01]|422) \(.*parsing time .*(second out of range|\.000000)']
- ground: accepted-earlier
  reason: An empty value selects the default of an enumeration
  matches:
  - '\.(protocol|internalTrafficPolicy|ipMode|ipFamilyPolicy|node(Taints|Affinity)Policy)="" \| code: 422 != 20[01]'
  - 'code: 422 != 20[01] \(.*(conversion\.strategy: Required|policies: Required value: must specify at least one Policy)'
  - 'EphemeralContainer\.\w+=(\[\]|\{\}|\{"unknown":1\}) \| code: 422 != 200'
- ground: accepted-earlier
  reason: counts as unset in a pod's update
  cause: pod-kept
  matches:
  - '^fields Pod \| (update|patch) \S+="" \| code: 422 != 200 .*Unsupported value: "": .*pod updates may not'
  - '^apply Pod \| [^|]*with empty settings[^|]*\| code: 422 != 200 \(Pod \S+ is invalid: spec: Forbidden: pod updates'
  - '^fields Pod \| (update|patch) \w+\.(localhostProfile|hostnameOverride|runtimeClassName)="" \| code: 422 != 200'
  - '^fields Pod \| (update|patch) \S+(=\[\]|=\{\}|=null|=""|=\{"unknown":1\}| absent) \| code: 422 != 200 \(Pod \S+ is invalid: .?spec(\.tolerations)?: Forbidden'
- ground: accepted-earlier
  reason: Most fields of a status are not checked against each other or against their earlier values
  matches:
  - 'status .*code: 422 != 200 \(.*(must be an integer|supported values: "storage"|may not remove a condition)'
  - '^\w+ Job \| \w+ status .*code: 422 != 200 \(.*status\.(conditions|completionTime|startTime|ready|active|uncounted|\w+Indexes|terminating)'
  - 'status .*code: 422 != 200 \(.*(collisionCount: .*decremented|qosClass: .*immutable|resourceClaimStatuses|typeChecking|no more than one IP|CERTIFICATE PEM)'
- ground: accepted-earlier
  reason: CSINode and CSIStorageCapacity have no immutable fields
  matches:
  - '^\w+ CSI(Node|StorageCapacity) .*code: 422 != 200 .*field is immutable'
  - '^\w+ PersistentVolume .*code: 422 != 200 .*volumeAttributesClassName: Forbidden: update from non-nil'
- ground: accepted-earlier
  reason: A pod can set `preemptionPolicy` to `Never` in any class
  matches: ['code: 403 != (201|422) .*the string value of PreemptionPolicy \((Never|Other|)\)']
- ground: accepted-earlier
  reason: Obsolete fields, and fields behind a feature gate, are stored as they are given
  matches:
  - 'Endpoint\.deprecatedTopology\b[^|]*\| (body\.metadata\.generation: (1 != 2|2 != 1)$|code: 422 != 200 \(the server rejected)'
  - 'body\.spec\.ephemeralContainers\.restartPolicy: absent != ""$'
  - '^\w+ ServiceAccount .*body\.secrets\.(fieldPath|kind|namespace|uid|apiVersion|resourceVersion): absent != '
  - '(RollingUpdateStatefulSetStrategy\.maxUnavailable=\S+|CustomResourceSubresources\.status=\{"unknown":1\}) \| body\.metadata\.generation: 1 != 2$'
  - '^apply PersistentVolumeClaim .*code: 200 != 422 .*changed: spec\.dataSource, spec\.dataSourceRef\)$'
  - '(JSONSchemaProps\.(items|additionalItems)=true|CustomResourceSubresources\.status=\{"unknown":1\}) \| (body\S+: absent != |missing warning)'
  - '^admission DaemonSet .*reviews\.mutating\.\S+\.deprecated\.daemonset\.template\.generation: "0" != absent$'
  - '^admission (Node|EndpointSlice) .*\| (reviews\.\w+|policy)\.\S+\.(configSource|deprecatedTopology)\S*: absent != '
  - '^admission EndpointSlice \| patch apply.*\.metadata\.generation: [123] != [123]$'
  - '^verbs DaemonSet .*(PartialObjectMetadata|table).*template\.generation: absent != "1"$'
  - '^\w+ DaemonSet .*managedFields\S+f:annotations\.(\.|f:deprecated\.daemonset\.template\.generation): '
  - '^fields Node \| (update|patch) \w*NodeConfigSource\..*code: (200 != (400|422)|422 != 200 \(the server rejected)'
  - 'ObjectMeta\.selfLink=.*body\.metadata\.selfLink: '
  - |
    \| body\S*\.(configSource|status\.config|deprecatedTopology|stopSignal|extendedResourceClaimStatus|allocatedResourcesStatus|rollingUpdate\.maxUnavailable
    |dataSource(Ref)?)(\.[^:]*)?: absent !=
  - '^fields Lease .*\.(strategy|preferredHolder)=.* \| (body\.spec\.\w+: absent != |code: 20[01] != 422)'
  - 'code: 20[01] != 422 \(\) .*(spec\.configSource: Forbidden|lifecycle\.stopSignal|restartPolicy: Forbidden: cannot be set for an Ephemeral|updateStrategy\.rollingUpdate\.maxUnavailable)'
- ground: accepted-earlier
  reason: Quantities are not rounded up to `1m`
  matches: [': "1m" != "1n"$', 'missing warning: \S+ fractional byte value']
- ground: accepted-earlier
  reason: A custom resource also gets the defaults of the version in which it is read
  matches:
  - '^custom values \| update .*comparing an own default \| code: 422 != 200 .*is invalid: spec: '
  - '^custom values \| update /(status|metadata).*code: 422 != 200 .*is invalid: spec: [^,]*self == oldSelf'
  - '^custom values \| update .*code: 422 != 200 .*spec: Too many: 4: must have at most 3'
  - '^custom values .*\.spec\.e: absent != "a"$'
  - '^custom values \| update .*body\.metadata\.generation: 2 != 1$'
  - '^custom values \| update /spec/e.*code: 422 != 200'
- ground: accepted-earlier
  reason: Applying `null` removes a field that is not `nullable`
  matches:
  - '^custom apply \| patch apply \S+=null .*code: 422 != (20[01]|409) \(.*"null"'
  - '^custom apply \| patch apply \S+=null .*\| body\.\S+: null != absent$'
- ground: accepted-earlier
  reason: Unknown schema formats cause no warning, and `byte` allows an empty string
  matches:
  - 'missing warning: unrecognized format'
  - '="" .*code: 422 != 20[01] .*must be of type byte'
- ground: accepted-earlier
  reason: '`2.0` is an integer'
  matches:
  - '^custom .*=2\.0 .*(code: 422 != 20[01]|generation: 2 != 1|warning)'
  - '^custom .*=2\.0 .*code: 20[01] != 422 .*Duplicate value'
- ground: accepted-earlier
  reason: A review ignores selectors, and returns its request as it was sent
  matches:
  - '^fields \w+AccessReview \| create \S*(ObjectMeta\.|\.metadata=).*code: 422 != 201 .*metadata: .*must be empty'
  - '^\w+ \w+AccessReview .*(code: 422 != 201 .*(field|label)Selector|body\.status\.evaluationError)'
  - '^\w+ (SelfSubject(Rules)?Review .*(body\.(metadata|spec)\.|code: 400 != 201 \(no namespace)|TokenReview .*body\.status\.\S* ?\S*: .* != absent$)'
- ground: accepted-earlier
  reason: A request that Kubernetes fails with 500 can succeed
  matches:
  - 'runtimeClassName="" \| code: 500 != 201'
  - 'code: 500 != 20[01] \((failed to (prune|convert|create manager|create typed patch)|unable to find api field|.*(allocator not ready|spec replicas field))'
  - '\| define \{"x-kubernetes-int-or-string":true\} \| code: 599 != 201 .*connection closed'
- ground: accepted-earlier
  reason: An unknown `includeObject` is ignored, and every kind can be selected by `metadata.namespace`
  matches:
  - 'code: 400 != 200 \((Unable to convert to Table as requested: includeObject|field label not supported.*: metadata\.namespace)'
  - 'code: 400 != 200 \(field label not supported: deprecatedSource'
- ground: accepted-earlier
  reason: A deletion with `orphanDependents` returns 200, not 202
  matches: ['orphanDependents(":false\}|=false) \| code: 202 != 200']

- ground: deliberate
  reason: Values that cannot work are rejected when they are written
  matches:
  - 'code: 20[01] != 422 \(\) .*template\.metadata\.finalizers\[\d+\]: '
  - '^fields PersistentVolume \| create PersistentVolumeSpec\.\w+=\{.*code: 201 != 422 .*may not specify more than 1 volume type'
  - 'resize .*ephemeral-storage.*code: 200 != 422 .*only cpu and memory resources are mutable'
  - 'code: 201 != 422 .*dataSourceRef: must have a kind and a name'
  - '^fields (StatefulSet .*\.(hostname|subdomain)|LimitRange .*\.type|PersistentVolume .*\.rbd)=.*code: 20[01] != 422'
  - '"op":"copy".*code: 200 != 422 .*"from" path is invalid'
  - 'code: 20[01] != 422 .*(192\.0\.2\.01.*type ipv4|default in body must be of type integer,string)'
  - |
    code: 20[01] != 422 \(\) \(.*(emptyDir\.medium|ports\[\d+\]\.hostIP|(local|hostPath)\.path
    |nfs\.server|localhostProfile|items\[\d+\]\.key|topologyKey|status\.(allocatable|capacity)\[.*\]|reclaimPolicy
    |spec\.(terminationGracePeriodSeconds|revisionHistoryLimit)|status\.storedVersions\S*|preStop\.tcpSocket|postStart\.tcpSocket
    |additionalProperties\S*\.default\S*|\[kubernetes\.io/a\]):
  - 'code: 20[01] != 422 \(\) \(.*(ports\[\d+\]\.(port|nodePort)|healthCheckNodePort): Invalid value: (0|-\d+|6553[6-9]|\d{6,}):'
  - 'code: 20[01] != 422 \(\) \(.*[nN]odePort: Invalid value: (\d{1,4}|[124-6]\d{4}|3[3-9]\d{3}): provided port is not in the valid range'
  - 'code: 20[01] != 422 \(\) \(.*(must be of type string: "array"|spec\.selector: .*empty selector|volumes\[\d+\]\.name: Duplicate|exactly one of (value|average)|image\.reference: Required)'
  - '^\w+ (LimitRange|CSINode) .*code: 20[01] != 422 \(\) \(.*(metadata\.name|spec): Required'
  - '^(custom subresources|subresources (FlowSchema|PriorityLevel\w+)) .*/metadata/uid \| code: 200 != (409|422)'
- ground: deliberate
  reason: Times end with the year 9999, and quantities below 8Ei
  matches: ['(9999-12-31|8Ei|1000E|e308|e2147|e-308|922337|999999).* != (400|422) .*expected a (time|quantity)']
- ground: deliberate
  reason: CEL costs are checked at evaluation, as are types that depend on most functions
  matches:
  - '\| define.*code: 422 != 201 .*(does not support field selection|cannot be range of a comprehension|failed to convert to declType|default: .*(no such overload|expected XIntOrString))'
  - 'code: 422 != 20[01] .*(failed to construct type information|must evaluate to (Object|list\(JSONPatch\)) but got)'
  - 'code: 422 != 20[01] .*(compilation failed: .*(no matching overload|undefined field|must evaluate to)|estimated \w+ cost|must evaluate to a)'
  - '^custom changes .*code: 422 != 200 .*invalid data, expected'
- ground: deliberate
  reason: Another spelling of the same value, such as an empty list for none, is no change and no conflict
  matches:
  - '^fields NetworkPolicy \| (update|patch) \S+=\[\] \| body\.metadata\.generation: 2 != 1$'
  - '\.caBundle="" \| body\.metadata\.generation: 2 != 1$'
  - 'JSONSchemaProps\.\S+=(\[\]|\{\}) \| code: 422 != 20[01] .*anyOf\[0\]\.type: Forbidden'
  - '^fields StatefulSet \| (update|patch) \S+\.volumeAttributesClassName="" \| code: 422 != 200 .*updates to statefulset spec'
  - '^fields Pod \| create PodSpec\.overhead=\{\} \| code: 403 != 201'
  - '^fields Job \| (update|patch) PodSpec\.resources=\{("unknown":1)?\} \| code: 422 != 200 .*spec\.template: .*immutable'
  - '^custom verbs \| watch[^|]*\| body\.events: \[\{"object":[^M]*"generation":1,"labels":\{"case":"\$\{ns\}","n":"1"\},"name":"\$\{ns\}","resourceVersion":"<set>","uid":"<uid>"\},"spec":[^M]*"status":\{"n":1\}\},"type":"MODIFIED"\}(\] != \[\]|,[^M]*MODIFIED"\}\] != [^M]*MODIFIED"\}\])$'
  - 'ResourceRequirements\.claims=\[\] \| code: 422 != 20[01] .*claims may not be set'
  - 'WebhookConfiguration(\.| \| patch apply /)webhooks=\[\] \| body\.metadata\.generation: 2 != 1$'
  - 'define \{"enum":\[\]\} \| code: 422 != 201 .*only \[Description'
  - '\.dataSource(Ref)?=\{("unknown":1)?\} \| code: 422 != 20[01] .*name: Required'
  - '(/binaryData|/data|\.binaryData|\.data|StorageClass\.parameters|Event\.related)=\{("unknown":1)?\} .*code: 422 != 200 .*(immutable|are forbidden)'
  - 'PodSpec\.resources=\{("unknown":1)?\} \| body\.status\.qosClass: "BestEffort" != '
  - '^custom apply \| patch apply \S+/metadata/labels=\{\} .*code: 409 != 200'
  - '/protocol=null .*code: 422 != (200|409)'
  - '^apply \w+ \| patch apply \S+=(\[\]|\{\}|null) .*(code: 409 != (200|422)|conflicts\.\S+: true != absent|managedFields\S+: absent != \{\})'
  - '^apply \w+ \| patch apply \S+=null .*managedFields\S+: \{\} != absent'
- ground: deliberate
  reason: A creation ignores the `managedFields` in its body
  matches:
  - 'ManagedFieldsEntry\.time=.*code: (400|422) != 20[01] .*parsing time'
  - 'patch ObjectMeta\.managedFields absent \| code: 200 != 422 .*path is invalid'
  - 'ManagedFieldsEntry\..*code: 200 != 422 .*path is invalid'
  - 'ManagedFieldsEntry\..*code: (400|422) != 20[01] .*metadata\.managedFields'
- ground: deliberate
  reason: The log of a pod without a node is an error
  matches: ['get log.* \| code: 204 != 400']
- ground: deliberate
  reason: A Node's `proxy` subresource and the kubelet's port serve only monitoring pages
  matches:
  - '^subresources Node \| get (metrics|stats|proxy).* \| code: \d+ != (404|503)'
  - '^admission Node \| \w+ proxy.* \| (code: \d+ != 40[45] |reviews\.\S+: .* != absent$)'
  - '^admission Node \| get proxy.* \| code: 500 != 503 \(no preferred addresses found.*is not connected to any reachable master'
  - '\| discovery \| body\.resources\.nodes/(metrics|stats|proxy)\.'
- ground: deliberate
  reason: Annotations that start with `balsa.dev/` hold the state of Balsa's controllers
  matches: ['annotations\.(f:)?balsa\.dev/(volume-holders|schedule-changed-at): absent != ']
- ground: deliberate
  reason: A Job replaces a deleted pod without a back-off
  matches: ['^Job \| \{pod:\{action:(delete|evict),nth:9.*(status\.active|state\.pods): ']
- ground: accepted-earlier
  reason: A StatefulSet's ControllerRevisions also have the label `controller-revision-hash`
  matches: ['^StatefulSet .*ControllerRevision\.\S+\.labels\.controller-revision-hash: absent != ']
- ground: deliberate
  reason: Writing an ignored kind, or one of these ignored settings, returns a warning
  matches:
  - '^\w+ (DeviceClass|ResourceClaim|ResourceClaimTemplate|ResourceSlice|FlowSchema|PriorityLevelConfiguration) .*extra warning: \w+ is stored'
  - 'extra warning: (.*; )?\S*(\.windowsOptions|\[hugepages-\w+\]|\.appArmorProfile|\.hostIP|\.hints|auditAnnotations|spec\.validationActions)[: ]'
  - 'extra warning: (.*; )?\S*metadata\.(annotations|labels)\[\S*(kubernetes\.io/|metallb\.)'
  - |
    extra warning: (.*; )?\S*spec\.(volumes\[\d+\]\.)?(awsElasticBlockStore|azureDisk|azureFile|cephfs|cinder|fc|flexVolume|flocker|gcePersistentDisk
    |gitRepo|glusterfs|iscsi|photonPersistentDisk|portworxVolume|quobyte|rbd|scaleIO|storageos|vsphereVolume):
  - '^\w+ Secret .*extra warning: type: "bootstrap'
  - '^\w+ Lease .*extra warning: spec\.strategy '
  - '^\w+ Namespace .*extra warning: pod-security\.kubernetes\.io/'
  - '^\w+ EndpointSlice .*extra warning: addressType: FQDN'
  - '^\w+ (PersistentVolume|StorageClass) .*extra warning: (spec\.)?(mountOptions|parameters|volumeMode|persistentVolumeReclaimPolicy): '
  - '^\w+ HorizontalPodAutoscaler .*extra warning: spec\.metrics\[\d+\]: has no value'
  - '^\w+ Service .*extra warning: spec\.(externalIPs|sessionAffinity|loadBalancerIP|externalName) is ignored'
- ground: deliberate
  reason: A restarted container keeps its `lastState`, also where the kubelet discards it
  matches: ['\| state\.\w+\.lastState: "" != "terminated ']
- ground: deliberate
  reason: A sidecar can be resized or given a new image before its startup probe has passed
  matches: ['^\w+ Sidecar \w+ NeverStarts \w+ (Edit|Resize\w*) \w+ \| (edit|resize) \| state\.x\.runs: ".+" != ".+"$']
  consequences:
  - '^state\.x\.restarts: (0 != 1|1 != 2)$'
  - '^state\.x\.(lastState: \S+.* != "terminated |stateBeforeFirstRun: "" != absent$)'
  - '^state\.(x\.events|order): .* != ".*start(,? (x )?postStart)?"$'
  - '^state\.conditions\.PodResizeInProgress: "True" != absent$'
  diverges: true
- ground: deliberate
  reason: "A pod with `restartPolicy: Never` that loses its sandbox during initialization fails, or restarts its sidecars"
  matches:
  - '^Never Init .*killSandbox\} \| state\.phase: "Pending" != "Failed"$'
  - '^Never Sidecar \w+ NeverStarts .*killSandbox\} \| state\.conditions\.PodReadyToStartContainers: "False" != "True"$'
  consequences:
  - '^state\.conditions\.\w*Ready: "False ContainersNotReady" != "False PodFailed"$'
  - '^state\.(x\.\w+|order): '
  diverges: true
- ground: deliberate
  reason: "`request.name` always names the object"
  matches:
  - '^admission \w+ \| deletecollection.* \| (reviews\.[\w-]+|policy\.request)\.name: absent != "'
  - '^admission Pod \| deletecollection.* \| (reviews\.\w+|policy\.request)\.options\.gracePeriodSeconds: '
  - '^admission \w+ \| \w+ proxy :80.* \| (reviews\.\w+|policy\.request)\.name: "\$\{ns\}:80" != "\$\{ns\}"$'
- ground: deliberate
  reason: Webhooks do not see token and access reviews
  matches: ['^admission \w+Review \| create[^|]*\| reviews\.\S+: .* != absent$']
- ground: deliberate
  reason: The options of a deletion have no preconditions that the client did not set
  matches:
  - '^admission .*\.options\.preconditions: "?\{\}"? != absent$'
  - '^admission (Namespace|CustomResourceDefinition) \| delete.*\.options\.preconditions(\.uid: "<uid>"|: "\{\\"uid\\":\\"<uid>\\"\}") != absent$'
  - '^admission (Namespace|CustomResourceDefinition) \| delete.*\.options\.gracePeriodSeconds: "?-1"? != "?1"?$'
- ground: deliberate
  reason: Admission sees a few defaults earlier or later than in Kubernetes
  matches:
  - '^admission VolumeAttributesClass .*reviews\.mutating\.object\.metadata\.finalizers: .* != absent$'
  - '^admission Namespace .*reviews\.mutating\.object\.spec\.finalizers: absent != \["kubernetes"\]$'
  - '^admission PersistentVolumeClaim .*reviews\.mutating\.object\.spec\.dataSource(Ref)?\.\w+: absent != '
  - '^admission PersistentVolumeClaim .*(reviews\.validating\.object\.status\.phase: absent != "Pending"|policy\.object\.status: "set" != \{"phase":"set"\})$'

- ground: unsupported
  reason: The only built-in signer is `kubernetes.io/kube-apiserver-client`
  matches:
  - 'extra warning: spec\.signerName: the masters sign only for'
- ground: unsupported
  reason: Ignored kinds and settings, and unsupported volume types, get few defaults, checks and table columns
  matches:
  - 'code: 409 != (200|422) \(Apply failed with 1 conflict: [^)]*\.(azureDisk|iscsi|rbd|scaleIO)\.\w+\)'
  - '\| conflicts\.\S+\.(azureDisk|iscsi|rbd|scaleIO)\.\w+: true != absent$'
  - '^apply ResourceClaimTemplate .*managedFields\S+/Update/\S+f:metadata\.\S+: absent != \{\}$'
  - '(AzureDisk|ISCSI|RBD|ScaleIO)(Persistent)?VolumeSource\..*code: 200 != 422 .*(may not change fields|immutable)'
  - '^apply PriorityLevelConfiguration .*conflicts\.\.spec\.'
  - 'code: 422 != 20[01] .*(HugePages require|integer multiple of hugepages-)'
  - '^verbs ResourceSlice .*code: 200 != 400 .*field label not supported'
  - 'code: 422 != 20[01] .*(inlineVolumeSpec|defaultBackend\.resource)'
  - |
    ^\w+ (DeviceClass|ResourceClaim|ResourceClaimTemplate|ResourceSlice|FlowSchema|PriorityLevelConfiguration) .*\|
     (code: (4(09|22) != 20[01]|20[01] != 422 \(\) .* spec\S*: )|body\S*\.((f:)?spec\.|status\.|generation|cells\.|columnDefinitions))
  - |
    \| (code: 422 != 20[01] .*|body\S*|missing warning: \S*)[.:<](awsElasticBlockStore|azureDisk|azureFile|cephfs|cinder|fc|flexVolume|flocker
    |gcePersistentDisk|persistentDisk|gitRepo|glusterfs|iscsi|photonPersistentDisk|portworxVolume|quobyte|rbd|scaleIO|storage[oO][sS]
    |vsphereVolume|windowsOptions|auditAnnotations|[bB]ackend\.resource)[.:\[]
  - '(AzureDisk|ISCSI|RBD|ScaleIO)VolumeSource\..*body\.metadata\.\S*generation: "?1"? != "?2"?$'
  - |
    ^admission (DeviceClass|ResourceClaim|ResourceClaimTemplate|ResourceSlice|FlowSchema|PriorityLevelConfiguration) .*\|
     (reviews\.\w+|policy)\.(object|oldObject)\.(spec\.|metadata\.generation: )
  - 'code: 422 != 20[01] .*(hostProcess containers|should be a domain with at least two segments)'
- ground: unsupported
  reason: A feature that is *not supported* returns an error
  matches: ['code: 20[01] != 422 \(\) .*(Unsupported value: "(windows|hugepages-\w+)"|\.(resourceClaims|schedulingGroup|claims|clusterTrustBundle|podCertificate): Forbidden)']
- ground: unsupported
  reason: The ComponentStatus list is empty
  matches:
  - '^verbs ComponentStatus \| list \| body\.metadata\.resourceVersion'
  - '\| discovery \| body\.resources\.componentstatuses\.verbs'

- ground: version
  reason: a ServiceCIDR's status is written only through `/status`
  matches:
  - '^fields ServiceCIDR \| \w+ ServiceCIDR\.status=.* \| body\.status\.'
- ground: version
  reason: a container can have its own `restartPolicy` and `restartPolicyRules`
  matches: ['(Container\.restartPolicy|ContainerRestartRule)\w*[.=].* \| (code: 422 != 20[01] |.*restartPolicy)']
- ground: version
  reason: a variable can come from `fileKeyRef`
  matches: ['(EnvVarSource\.fileKeyRef|FileKeySelector\.).* \| (code: 422 != 20[01] |.*(fileKeyRef|valueFrom))']
- ground: deliberate
  reason: a bound claim has the condition `Unused`
  matches: ['status\.conditions\.Unused: absent != "(True NoPodsUsingPVC|False PodUsingPVC)"$']
- ground: version
  reason: mutating admission policies are served in `v1`
  matches:
  - '\| discovery \| body\.resources\.mutatingadmissionpolic\w+\.\w+: absent != '
- ground: version
  reason: the name of a Service can start with a digit
  matches:
  - '(^\w+ Service |IngressServiceBackend\.name=).*code: 422 != 20[01] .*DNS-1035'
- ground: version
  reason: a pod with pod-level resources can be resized
  matches: ['resize.* \| code: 422 != 200 .*pods with pod-level resources cannot be resized']
- ground: version
  reason: Suspending a Job clears its `startTime`
  matches: ['^Job .*status\.startTime: "<time>" != absent$']
- ground: version
  reason: the formats `k8s-short-name` and `k8s-long-name` are enforced
  matches: ['code: 20[01] != 422 .*must be of type k8s-(short|long)-name']
- ground: version
  reason: the table of ServiceAccounts has no column `Secrets`
  matches: ['^verbs ServiceAccount .*(cells\.Secrets|columnDefinitions: .*"Secrets:)']

- ground: wording
  reason: Messages, and the causes of an error, can differ
  matches:
  - '^fields Pod \| create PodSpec\.overhead=.*code: 422 != 403 .*Pod Overhead set without'
  - '^Deployment[^|]*\| POST \| \S+\.Progressing: "True FoundNewReplicaSet" != "True ReplicaSetUpdated"$'
  - '^verbs VolumeAttachment .*columnDefinitions: "Attacher:string:name:0" != '
  - 'code: 400 != (409|422) \(the spec replicas field \S+ cannot be empty'
  - 'deletecollection fieldSelector=status\.successful.*missing warning: child pods'
  - '^\w+ ReplicationController \| (update|patch) .*extra warning: spec\.template\.'
  - 'cells\.ParamRef: "&LabelSelector'
  - '\| delete \| state\.conditions\.\w*Ready: "False ContainersNotReady" != "False PodFailed"$'
  - '^\w+ TokenReview .*body\.status\.error: ".*" != ".*"$'
  - '^custom apply \| patch scale apply[^|]*\| conflicts\.\.spec\.(n|replicas): '
  - '\| reason: null != "NotFound"$'
  - 'cells\.Available: "False \(\w+\)" != "False \(\w+\)"$'
- ground: wording
  reason: An update repeats few of the warnings of the creation
  matches: ['\| (update|patch).* \| missing warning: (spec\.(externalID|persistentVolumeReclaimPolicy)|tls: |volume "\w+" )']
- ground: server-error
  reason: Some requests that Kubernetes fails with 500 get a 4xx
  matches: ['code: 5(00|99) != 4\d\d ']
