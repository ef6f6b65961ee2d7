//! The images that the cluster's objects use.
//!
//! A custom resource can have a pod template anywhere, and an operator can get an image in a variable or an argument. So
//! every occurrence of a name counts, in any field. That includes the digest that a pod's status reports for its tag.

use crate::access::authorize;
use authz::Identity;
use objects::images::{DOMAIN, KEPT_IMAGES, by_pushed_name};
use objects::views::Json;
use objects::{Key, KindId, Record, registry};
use oci::{Image, Reference, Repository};
use state::View;
use std::collections::BTreeMap;

/// A repository, a tag and a digest.
const NAME_BYTES_MAX: usize = 255 + 129 + 72;

/// One of the objects that use each image.
pub(crate) type Users = BTreeMap<Repository, BTreeMap<Reference, Key>>;

/// The images that an object certainly uses. Only these permit a pull.
pub(crate) fn images_in(record: &Record, view: &View) -> impl Iterator<Item = Image> + use<> {
    named_images(record, &|text| by_pushed_name(text, &record.key.namespace, view).ok().flatten())
}

/// The images that an object may use. None of these is collected.
fn possible_images_in(record: &Record, view: &View) -> impl Iterator<Item = Image> + use<> {
    named_images(record, &|text| {
        by_pushed_name(text, &record.key.namespace, view).unwrap_or_else(|unreadable| Some(unreadable.possible_name))
    })
}

fn named_images(record: &Record, resolve: &dyn Fn(&str) -> Option<String>) -> impl Iterator<Item = Image> + use<> {
    let mut images = Vec::new();
    record.view::<Json>().each_string(&mut |text| {
        if text.contains(DOMAIN) {
            images.extend(images_in_text(text));
        } else if text.len() <= NAME_BYTES_MAX
            && let Some(name) = resolve(text)
        {
            images.extend(name.parse::<Image>());
        }
    });
    images.into_iter()
}

fn images_in_text(text: &str) -> impl Iterator<Item = Image> {
    let is_of_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(byte);
    let mut end = 0;
    text.match_indices(DOMAIN).filter_map(move |(start, _)| {
        if start < end {
            return None;
        }
        end = start + text[start..].bytes().take(NAME_BYTES_MAX).take_while(is_of_name).count();
        text[start..end].parse().ok()
    })
}

/// Another namespace keeps an image only if it may pull it. An object without a namespace is an administrator's.
fn may_keep(record: &Record, repository: &Repository, view: &View) -> bool {
    let namespace = record.key.namespace.as_str();
    if namespace.is_empty() || namespace == repository.namespace {
        return true;
    }
    let accounts = view.list(registry::SERVICE_ACCOUNT, namespace, None).map(|account| account.key.name.as_str());
    accounts.chain(["default"]).any(|account| {
        let identity = Identity::service_account(namespace, account);
        authorize(view, &identity, "get", &repository.namespace, &repository.name).is_ok()
    })
}

/// Ignores the repositories that `is_wanted` rejects.
pub(crate) fn users(view: &View, is_wanted: impl Fn(&Repository) -> bool) -> Users {
    let with_template = objects::kinds().iter().filter(|kind| !kind.template.is_empty()).map(|kind| kind.id);
    let kinds = with_template.chain([registry::POD_TEMPLATE, registry::CONTROLLER_REVISION, registry::POD]);
    let first_custom = Key::new(KindId(KindId::CUSTOM.start), "", "");
    let mut users = Users::new();
    let records =
        kinds.flat_map(|kind| view.list(kind, "", None)).chain(view.state().records_after(Some(&first_custom)));
    let named = records.flat_map(|record| possible_images_in(record, view).map(move |image| (record, image)));
    let kept = view.list(registry::SECRET, "", None).flat_map(|record| {
        images_in_text(record.annotation(KEPT_IMAGES).unwrap_or("")).map(move |image| (record, image))
    });
    let mut permitted = BTreeMap::new();
    for (record, image) in named.chain(kept).filter(|(_, image)| is_wanted(&image.repository)) {
        let known = permitted.entry((&record.key.namespace, image.repository.clone()));
        if !*known.or_insert_with(|| may_keep(record, &image.repository, view)) {
            continue;
        }
        users.entry(image.repository).or_default().entry(image.reference).or_insert_with(|| record.key.clone());
    }
    users
}
