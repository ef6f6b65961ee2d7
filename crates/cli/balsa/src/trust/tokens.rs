//! `balsa token`: prints, creates, rotates and deletes join tokens.

use ::trust::JoinToken;
use anyhow::{Result, bail};
use authz::Role;
use cli_support::connection::{self, Where};
use cli_support::output::Format;
use objects::{Value, json};
use pki::join_tokens;

/// The characters of a token's digest that identify it.
const ID_LENGTH: usize = 12;

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Member {
    Master,
    Worker,
}

impl Member {
    fn role(self) -> Role {
        match self {
            Member::Master => Role::Master,
            Member::Worker => Role::Worker,
        }
    }
}

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Create a join token that expires, and print it. It cannot be printed again.
    #[command(after_help = "Examples:\n  balsa token create --ttl 30m\n  balsa token create --name worker-7")]
    Create {
        /// The role that the token is for.
        #[arg(long, value_enum, default_value = "worker")]
        role: Member,
        /// The only name that can join with the token. Such a token can also replace an existing worker's certificate.
        #[arg(long)]
        name: Option<String>,
        /// How long the token is valid.
        #[arg(long, default_value = "24h", value_parser = super::duration_ms)]
        ttl: i64,
        #[command(flatten)]
        at: Where,
    },
    /// List the tokens and their expiry times, without their secrets.
    #[command(after_help = "Examples:\n  balsa token list")]
    List {
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Delete a created token.
    #[command(after_help = "Examples:\n  balsa token delete 3f2a9c0d41be")]
    Delete {
        /// The ID from `balsa token list`.
        id: String,
        #[command(flatten)]
        at: Where,
    },
    /// Replace the default tokens, and print the new ones. Hosts that have joined are not affected.
    #[command(after_help = "Examples:\n  balsa token rotate\n  balsa token rotate --role worker --ttl 24h")]
    Rotate {
        /// Replace only the token of this role.
        #[arg(long, value_enum)]
        role: Option<Member>,
        /// How long the new token and each successor is valid; 0 for no expiry. Defaults to the current setting.
        #[arg(long, value_parser = super::duration_ms)]
        ttl: Option<i64>,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

fn id(token: &JoinToken) -> &str {
    token.digest.get(..ID_LENGTH).unwrap_or(&token.digest)
}

/// Prints the default tokens.
pub(crate) fn print(at: &Where, output: Format) -> Result<()> {
    let tokens = connection::tokens(&at.access()?)?;
    if output == Format::Json {
        println!("{}", json!({"master": tokens.master, "worker": tokens.worker}));
    } else {
        println!("master  {}\nworker  {}", tokens.master, tokens.worker);
    }
    Ok(())
}

fn list(at: &Where, output: Format) -> Result<()> {
    let extras = super::read(&at.access()?)?.extras;
    let mut rows: Vec<Value> = Vec::new();
    for role in [Role::Master, Role::Worker].map(Role::name) {
        let expires = extras.lifetimes.get(role).map(|lifetime| lifetime.expires.rfc3339());
        rows.push(json!({"id": "default", "role": role, "name": null, "expires": expires}));
    }
    for token in extras.tokens.iter().filter(|token| token.expires > cli_support::now()) {
        rows.push(json!({"id": id(token), "role": token.role, "name": token.name, "expires": token.expires.rfc3339()}));
    }
    if output == Format::Json {
        println!("{}", Value::from(rows));
        return Ok(());
    }
    println!("{:14}{:8}{:22}NAME", "ID", "ROLE", "EXPIRES");
    for row in rows {
        let cell = |field: &str, absent| row.get(field).and_then(Value::as_str).unwrap_or(absent);
        println!("{:14}{:8}{:22}{}", cell("id", ""), cell("role", ""), cell("expires", "never"), cell("name", "any"));
    }
    Ok(())
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    let now = cli_support::now();
    match verb {
        Verb::Create { role, name, ttl, at } => {
            if ttl == 0 {
                bail!("--ttl: a created token must expire; specify a duration such as 24h");
            }
            if name.as_ref().is_some_and(|name| !objects::validate::is_dns_subdomain(name)) {
                bail!("--name: must be a lowercase DNS name");
            }
            let token = super::update(&at.access()?, |trust| {
                Ok(join_tokens::create(trust, role.role(), name.clone(), ttl, now)?)
            })?;
            println!("{token}");
        }
        Verb::List { at, output } => list(&at, output)?,
        Verb::Delete { id: unwanted, at } => {
            super::update(&at.access()?, |trust| {
                if trust.extras.tokens.extract_if(.., |token| id(token) == unwanted).count() == 0 {
                    bail!(
                        "no created token has the ID {unwanted}; see `balsa token list`, or `balsa token rotate` for a default token"
                    );
                }
                Ok(())
            })?;
            println!("Deleted the token {unwanted}.");
        }
        Verb::Rotate { role, ttl, at, output } => {
            let members = role.map_or(vec![Member::Master, Member::Worker], |one| vec![one]);
            super::update(&at.access()?, |trust| {
                members.iter().for_each(|member| join_tokens::end_host_tokens(trust, member.role()));
                Ok(members.iter().try_for_each(|member| join_tokens::rotate(trust, member.role(), ttl, now))?)
            })?;
            print(&at, output)?;
        }
    }
    Ok(())
}
