//! Service account tokens, signed certificates and an OIDC provider.

use crate::cluster::Cluster;
use crate::wire::{RestCall, Wire};
use crate::workloads::template;
use base64::prelude::{BASE64_STANDARD, Engine};
use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use serde_json::{Value, json};
use testkit::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The user that a master takes the caller for; null if it takes it for none.
fn whoami(wire: &Wire, credential: Option<&pki::Credential>, token: &str) -> Value {
    let call = RestCall::new(credential, "POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews");
    wire.rest(call.json("{}").bearing(token)).got().json()["status"]["userInfo"].clone()
}

fn grpc_code(wire: &Wire, token: &str) -> tonic::Code {
    wire.block_on(async {
        let tls = pki::tls::tonic_client(None, &wire.authority.credential.certificate, "localhost");
        let channel = tonic::transport::Endpoint::from_shared(format!("https://{}", wire.api))
            .unwrap()
            .tls_config(tls)
            .unwrap()
            .connect()
            .await
            .unwrap();
        let key = protos::objects::Key { resource: "pods".into(), namespace: "default".into(), ..Default::default() };
        let mut request = tonic::Request::new(protos::objects::ListRequest { key: Some(key), ..Default::default() });
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        let listed = protos::objects::objects_client::ObjectsClient::new(channel).list(request).await;
        listed.map_or_else(|status| status.code(), |_| tonic::Code::Ok)
    })
}

pub(super) fn tokens_are_bound_to_their_objects(cluster: &Cluster) {
    let (wire, user) = (Wire::new(cluster, "master-2"), "system:serviceaccount:default:robot");
    cluster.put("ServiceAccount", "robot", json!({}));
    let mut pod = template("robot", "sleep 999");
    pod["spec"]["serviceAccountName"] = "robot".into();
    cluster.put("Pod", "robot", pod);
    cluster.ready("robot", &Value::Null);
    let projected = cluster.ok(&["exec", "robot", "--", "cat", "/var/run/secrets/kubernetes.io/serviceaccount/token"]);
    assert_eq!(whoami(&wire, None, &projected)["username"], user);
    assert_eq!(grpc_code(&wire, &projected), tonic::Code::PermissionDenied);
    cluster.words("create rolebinding robot --clusterrole=view --serviceaccount=default:robot").unwrap();
    eventually("the binding to apply", || assert_eq!(grpc_code(&wire, &projected), tonic::Code::Ok));
    assert_eq!(whoami(&wire, None, &cluster.words("create token robot --audience=vault").unwrap()), Value::Null);

    let keys = serde_json::from_str::<jsonwebtoken::jwk::JwkSet>(&cluster.words("get --raw /openid/v1/jwks").unwrap())
        .unwrap();
    let mut validation = jsonwebtoken::Validation::new(Algorithm::ES256);
    validation.set_audience(&["https://kubernetes.default.svc.cluster.local"]);
    let key = jsonwebtoken::DecodingKey::from_jwk(
        keys.find(&jsonwebtoken::decode_header(&projected).unwrap().kid.unwrap()).unwrap(),
    )
    .unwrap();
    assert_eq!(jsonwebtoken::decode::<Value>(&projected, &key, &validation).unwrap().claims["sub"], user);

    let annotations = json!({"kubernetes.io/service-account.name": "robot"});
    cluster.put(
        "Secret",
        "robot",
        json!({"metadata": {"annotations": annotations}, "type": "kubernetes.io/service-account-token"}),
    );
    let secret =
        eventually("the token", || cluster.object_if("secret", "robot", |secret| secret["data"]["token"].is_string()));
    let lasting =
        String::from_utf8(BASE64_STANDARD.decode(secret["data"]["token"].as_str().unwrap()).unwrap()).unwrap();
    cluster.words("delete pod robot").unwrap();
    eventually("the pod's token to end", || assert_eq!(grpc_code(&wire, &projected), tonic::Code::Unauthenticated));
    assert_eq!(whoami(&wire, None, &lasting)["username"], user);
    cluster.words("delete serviceaccount robot").unwrap();
    cluster.eventually_prints("get secret robot", "NotFound");
    assert_eq!(whoami(&wire, None, &lasting), Value::Null);
}

pub(super) fn an_approved_request_gets_a_certificate(cluster: &Cluster) {
    let (key, request) = pki::signing_request("jane", &[]).unwrap();
    let spec = json!({"request": BASE64_STANDARD.encode(request), "signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"]});
    cluster.put("CertificateSigningRequest", "jane", json!({"spec": spec}));
    cluster.words("certificate approve jane").unwrap();
    let signed = eventually("the certificate", || {
        cluster.object_if("csr", "jane", |request| request["status"]["certificate"].is_string())
    });
    let certificate =
        String::from_utf8(BASE64_STANDARD.decode(signed["status"]["certificate"].as_str().unwrap()).unwrap()).unwrap();
    let user = whoami(&Wire::new(cluster, "master-1"), Some(&pki::Credential { certificate, key }), "");
    assert_eq!(user, json!({"username": "jane", "groups": ["system:authenticated"]}));
}

pub(super) fn a_provider_logs_users_in(cluster: &Cluster) {
    let (wire, ip) = (Wire::new(cluster, "master-1"), cluster.host_ip());
    let listener = wire.block_on(tokio::net::TcpListener::bind((ip, 0))).unwrap();
    let issuer = format!("https://{}", listener.local_addr().unwrap());
    let [key, other] = [(); 2].map(|()| {
        EncodingKey::from_ec_der(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialized_der())
    });
    // One document serves as both the discovery document and the key set.
    let document = json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": [Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()]}).to_string();
    let (authority, ca_file) = (pki::Authority::generate("provider").unwrap(), cluster.dir.join("provider.crt"));
    let credential = authority.issue(authz::Role::Master, "provider", &[ip.to_string()]).unwrap();
    std::fs::write(&ca_file, &authority.credential.certificate).unwrap();
    let tls = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(
        pki::tls::server(&credential, &authority.credential.certificate, false).unwrap(),
    ));
    let provider = async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = tls.accept(stream).await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream
                .write_all(
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{document}", document.len()).as_bytes(),
                )
                .await
                .unwrap();
            stream.shutdown().await.ok();
        }
    };
    wire.block_on(async { drop(tokio::spawn(provider)) });
    cluster.reconfigure("master-1", &json!({"oidc": {"issuerUrl": issuer, "clientId": "balsa", "caFile": ca_file, "usernameClaim": "email", "groupsClaim": "groups"}}));
    let claims = json!({"iss": issuer, "aud": "balsa", "exp": jsonwebtoken::get_current_timestamp() + 600, "email": "ann@example.com", "groups": ["dev", "system:masters"]});
    let user = |key| whoami(&wire, None, &jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, key).unwrap());
    assert_eq!(user(&key), json!({"username": "ann@example.com", "groups": ["dev", "system:authenticated"]}));
    assert_eq!(user(&other), Value::Null);
}
