//! `balsa app credential`: a kubeconfig for CI, which can deploy one project and nothing else.
//!
//! It is the token of a service account that has the role `edit` in the project's namespaces. The account is in another
//! namespace, where it cannot issue a longer-lived token for itself.

use crate::kind::Kind;
use crate::object::{PROJECT, name};
use crate::project::{self, Cluster};
use crate::{check, environment};
use anyhow::{Context, Result, bail, ensure};
use cli_support::connection::Where;
use cli_support::output::{Format, print_table};
use cli_support::rest::{self, MERGE_PATCH};
use cli_support::text::printable;
use cli_support::{eprintln, kubeconfig, out_file, println};
use compose::environments::{Environments, Site, lifetime};
use compose::{Located, Source};
use http::{Method, header};
use inventory::{SYSTEM_NAMESPACES, resource};
use objects::views::AuthenticationTokenRequest;
use objects::{Timestamp, Value, ValueExt, json};
use std::path::PathBuf;
use std::time::Duration;

/// Has the service accounts.
const NAMESPACE: &str = "balsa-credentials";
/// The label of a service account and of its bindings: the name of the credential.
const CREDENTIAL: &str = "deploy.balsa.dev/credential";
const NAMESPACES: &str = "deploy.balsa.dev/namespaces";
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    at: Where,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Create a kubeconfig that can deploy the project in the current directory. Its namespaces then enforce Pod Security
    /// `baseline`.
    #[command(after_help = "Examples:\n  balsa app credential create --out ci.kubeconfig\n  \
                            balsa app credential create shop-reviews --environment review --expires 30d")]
    Create(Create),
    /// List the credentials of all projects.
    #[command(after_help = "Examples:\n  balsa app credential list")]
    List {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Revoke a credential. What it has deployed keeps running.
    #[command(after_help = "Examples:\n  balsa app credential revoke shop")]
    Revoke {
        /// As `balsa app credential list` prints it.
        name: String,
    },
}

#[derive(clap::Args)]
struct Create {
    /// Name of the credential. Defaults to that of the project.
    name: Option<String>,
    /// Allow only this environment or template of previews. Can be repeated. Defaults to all of this cluster.
    #[arg(long, value_name = "NAME")]
    environment: Vec<String>,
    /// For a project without environments: its namespace. Defaults to the one that `balsa deploy` uses.
    #[arg(short, long, conflicts_with = "environment")]
    namespace: Option<String>,
    /// The project's Compose file, Dockerfile or directory. Defaults to the current directory.
    #[arg(long, value_name = "PATH")]
    source: Option<PathBuf>,
    /// How long it is valid, such as 12h or 30d.
    #[arg(long, default_value = "90d", value_parser = lifetime)]
    expires: Duration,
    /// Write the kubeconfig to this file, with mode 0600, instead of to standard output.
    #[arg(long)]
    out: Option<PathBuf>,
}

fn account_path(name: &str) -> String {
    resource("ServiceAccount").path(NAMESPACE, name)
}

async fn sites(args: &Create, at: &Where, located: &Located) -> Result<(Cluster, Vec<Site>)> {
    let Some(environments) = Environments::of(located)? else {
        ensure!(args.environment.is_empty(), "--environment: the project's file has no x-balsa-environments");
        let cluster = environment::connect(at, None).await?;
        let namespace = cluster.namespace_of(located, args.namespace.as_deref()).await?;
        return Ok((cluster, vec![Site { namespace, cluster: None, is_template: false }]));
    };
    ensure!(args.namespace.is_none(), "--namespace: the project has environments; pass --environment");
    let mut sites = environments.sites();
    if let Some(unknown) = args.environment.iter().find(|name| !sites.contains_key(name.as_str())) {
        bail!("--environment: the project has no {unknown:?}; it has {}", Vec::from_iter(sites.into_keys()).join(", "));
    }
    sites.retain(|name, _| args.environment.is_empty() || args.environment.iter().any(|asked| asked == name));
    let named =
        if args.environment.is_empty() { None } else { sites.values().find_map(|site| site.cluster.as_deref()) };
    let cluster = environment::connect(at, named).await?;
    let own_ca = cluster.rest.access().ca;
    let is_here =
        |site: &Site| site.cluster.as_ref().is_none_or(|own| at.access_to(own).is_ok_and(|access| access.ca == own_ca));
    for (name, _) in sites.extract_if(.., |_, site| !is_here(site)) {
        ensure!(
            args.environment.is_empty(),
            "--environment: {name} is in another cluster; create a credential for each cluster"
        );
        eprintln!("{name} is left out, because it is in another cluster.");
    }
    ensure!(!sites.is_empty(), "no environment is in this cluster; pass --environment");
    Ok((cluster, sites.into_values().collect()))
}

/// `None` if the namespace already enforces at least `baseline`.
fn enforcement(namespace: &Value) -> Option<Value> {
    let is_enforced = matches!(namespace.label(ENFORCE), Some("baseline" | "restricted"));
    if is_enforced { None } else { Some(json!({"metadata": {"labels": {ENFORCE: "baseline"}}})) }
}

/// Fails if the credential would reach more than the project, or if a pod that runs could not be replaced any more.
async fn check_namespace(cluster: &Cluster, name: &str, project: &str) -> Result<()> {
    ensure!(
        !SYSTEM_NAMESPACES.contains(&name) && name != NAMESPACE,
        "others use the namespace {name} too; give the project its own"
    );
    let path = Kind::Namespace.resource().path("", name);
    let Some(namespace) = cluster.rest.get(&path).await? else { return Ok(()) };
    if let Some(other) = cluster.projects(name).await?.into_iter().flatten().find(|other| other != project) {
        bail!(
            "the namespace {name} also has the project {other}, which the credential could change; give each its own"
        );
    }
    let Some(patch) = enforcement(&namespace) else { return Ok(()) };
    let response =
        cluster.rest.send(Method::PATCH, &format!("{path}?dryRun=All"), MERGE_PATCH, patch.to_string().into()).await?;
    rest::document(&response)?;
    let violations = Vec::from_iter(response.headers().get_all(header::WARNING).iter().map(check::warning));
    ensure!(
        violations.is_empty(),
        "a credential could take over the nodes unless {name} enforces Pod Security `baseline`, and its pods could then not be \
         replaced: {}. Remove those settings, or leave that environment out with --environment",
        printable(&violations.join("; "))
    );
    Ok(())
}

async fn provide_namespace(cluster: &Cluster, name: &str) -> Result<Value> {
    let namespaces = Kind::Namespace.resource();
    match cluster.rest.get(&namespaces.path("", name)).await? {
        Some(namespace) => Ok(namespace),
        None => cluster.create(&namespaces.path("", ""), &inventory::namespace(name).unwrap_or_default()).await,
    }
}

async fn grant(cluster: &Cluster, site: &Site, credential: &str) -> Result<()> {
    if site.is_template {
        environment::provide_parent(cluster, &site.namespace).await?;
    }
    let namespace = provide_namespace(cluster, &site.namespace).await?;
    if let Some(patch) = enforcement(&namespace) {
        cluster.rest.merge(&Kind::Namespace.resource().path("", &site.namespace), &patch).await?;
    }
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": format!("balsa.credential.{credential}"), "labels": {CREDENTIAL: credential}},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "ServiceAccount", "namespace": NAMESPACE, "name": credential}],
    });
    cluster.create(&resource("RoleBinding").path(&site.namespace, ""), &binding).await.map(drop)
}

/// Returns whether there were any. A later credential of that name must not inherit them.
async fn remove_bindings(cluster: &Cluster, credential: &str) -> Result<bool> {
    let mut bindings = inventory::list(&cluster.rest, &resource("RoleBinding"), None).await?;
    bindings.retain(|binding| binding.label(CREDENTIAL) == Some(credential));
    for binding in &bindings {
        inventory::target::remove(&cluster.rest, binding).await?;
    }
    Ok(!bindings.is_empty())
}

/// Returns the token and its expiry.
async fn issue(cluster: &Cluster, name: &str, annotations: Value, lifetime: Duration) -> Result<(String, String)> {
    provide_namespace(cluster, NAMESPACE).await?;
    let metadata = json!({"name": name, "labels": {CREDENTIAL: name}, "annotations": annotations});
    cluster
        .create(&account_path(""), &json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}))
        .await?;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": lifetime.as_secs()}});
    let response = cluster.create(&format!("{}/token", account_path(name)), &request).await?;
    let status = AuthenticationTokenRequest::of(&response).status();
    let expiry = status.expiration_timestamp().unwrap_or_default().rfc3339();
    cluster
        .rest
        .merge(&account_path(name), &json!({"metadata": {"annotations": {objects::previews::EXPIRES: expiry}}}))
        .await?;
    Ok((status.token().into(), expiry))
}

async fn create(args: &Create, at: &Where) -> Result<()> {
    ensure!(args.expires >= Duration::from_secs(600), "--expires: must be at least 10m");
    let path = args.source.clone().unwrap_or(".".into());
    let located =
        project::locate(&Source { path, environment: compose::Variables::of_process(), ..Source::default() })?;
    let located = located.context("this directory has no Compose file and no Dockerfile; pass --source")?;
    let name = args.name.clone().unwrap_or_else(|| compose::label(&located.name));
    ensure!(
        objects::validate::is_dns_label(&name) && name != "default",
        "the name must have only lowercase letters, digits and '-', and not be `default`"
    );
    if let Some(out) = &args.out {
        out_file::check(out, "a kubeconfig of only Balsa clusters", out_file::is_kubeconfig)?;
    }
    let (cluster, sites) = sites(args, at, &located).await?;
    ensure!(
        cluster.rest.get(&account_path(&name)).await?.is_none(),
        "the credential {name} exists; choose another name, or revoke it first"
    );
    for site in &sites {
        check_namespace(&cluster, &site.namespace, &located.name).await.context("nothing was changed")?;
    }
    remove_bindings(&cluster, &name).await?;
    let describe = |site: &Site| format!("{}{}", site.namespace, if site.is_template { "-*" } else { "" });
    let namespaces = Vec::from_iter(sites.iter().map(describe)).join(",");
    let (token, expiry) =
        issue(&cluster, &name, json!({PROJECT: located.name, NAMESPACES: namespaces}), args.expires).await?;
    let incomplete =
        || format!("the credential is incomplete; run `balsa app credential revoke {name}`, and try again");
    for site in &sites {
        grant(&cluster, site, &name).await.with_context(incomplete)?;
    }
    let document = kubeconfig::document_with_token(&cluster.rest.access(), &token);
    match &args.out {
        Some(out) => host_os::files::replace_durably_with_mode(out, document, 0o600).with_context(incomplete)?,
        None => cli_support::output::bytes(document.as_bytes()),
    }
    eprintln!("The credential {name} can deploy to {namespaces} until {expiry}.");
    Ok(())
}

async fn list(cluster: &Cluster, output: Format) -> Result<()> {
    let mut accounts = inventory::list(&cluster.rest, &resource("ServiceAccount"), Some(NAMESPACE)).await?;
    accounts.retain(|account| account.label(CREDENTIAL).is_some());
    let fields = |account: &Value| {
        let [project, namespaces, expiry] =
            [PROJECT, NAMESPACES, objects::previews::EXPIRES].map(|key| account.annotation(key).unwrap_or_default());
        let is_valid = Timestamp::parse(expiry).is_some_and(|expiry| expiry > cli_support::now());
        [name(account), project, namespaces, expiry, if is_valid { "valid" } else { "expired" }].map(printable)
    };
    if output == Format::Json {
        let entry = |[name, project, namespaces, expires, state]: [String; 5]| json!({"name": name, "project": project, "namespaces": Vec::from_iter(namespaces.split(',')), "expires": expires, "state": state});
        println!("{:#}", json!({"credentials": Value::from_iter(accounts.iter().map(fields).map(entry))}));
        return Ok(());
    }
    let header = ["NAME", "PROJECT", "NAMESPACES", "EXPIRES", "STATE"].map(String::from);
    print_table(&Vec::from_iter([header].into_iter().chain(accounts.iter().map(fields)).map(Vec::from)));
    Ok(())
}

/// The token is invalid as soon as its account is gone.
async fn revoke(cluster: &Cluster, name: &str) -> Result<()> {
    let unknown = || format!("there is no credential {name:?}; `balsa app credential list` shows them");
    ensure!(objects::validate::is_dns_label(name), unknown());
    let account = cluster.rest.get(&account_path(name)).await?.filter(|account| account.label(CREDENTIAL).is_some());
    if let Some(account) = &account {
        inventory::target::remove(&cluster.rest, account).await?;
    }
    ensure!(remove_bindings(cluster, name).await? || account.is_some(), unknown());
    println!("Revoked {name}. It could read the project's variables, so replace them if it was stolen.");
    Ok(())
}

pub(super) async fn run(args: &Args) -> Result<()> {
    match &args.verb {
        Verb::Create(create_args) => create(create_args, &args.at).await,
        Verb::List { output } => list(&environment::connect(&args.at, None).await?, *output).await,
        Verb::Revoke { name } => revoke(&environment::connect(&args.at, None).await?, name).await,
    }
}
