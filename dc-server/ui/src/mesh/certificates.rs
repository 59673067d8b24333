//! The root certificates, and the intermediate certificate of every datacenter.

use answers::mesh::{CaStatus, Intermediate, Root};
use api::acl_record::Timestamp;
use axum::http::StatusCode;
use findings::wording::name_or_count;
use futures::future::join_all;
use maud::{Markup, html};
use time::{OffsetDateTime, macros::format_description};

use super::tabbed_page;
use crate::{
    api::PageError,
    document::{Context, Page, table},
    health::badge,
    links::Url,
};

/// What a datacenter has answered.
type Answer = Result<CaStatus, PageError>;

pub(crate) async fn page(cx: &Context<'_>, dc: &str) -> Result<Page, PageError> {
    let names = cx.datacenters().await;
    let read = |name: &String| cx.api.poll(Url::new("/v1/federation/mesh/ca").with("dc", name));
    let answers: Vec<(&String, Answer)> =
        names.iter().zip(join_all(names.iter().map(read)).await).collect();
    // The roots are those of this datacenter, or of any other one if it is lost.
    let known = answers.iter().filter_map(|(name, answer)| Some((name, answer.as_ref().ok()?)));
    let Some((_, status)) = known.min_by_key(|(name, _)| **name != dc) else {
        let content = without_authority(&answers)?;
        return Ok(tabbed_page(cx, dc, "certificates", &content).await);
    };
    let now =
        Timestamp(u64::try_from(OffsetDateTime::now_utc().unix_timestamp()).unwrap_or(0) * 1000);
    let content = html! {
        dl.meta {
            div { dt { "Trust domain" } dd { code { (status.trust_domain) } } }
            div { dt { "Authority" } dd { @if status.is_external { "external" } @else { "built-in" } } }
        }
        h2 { "Intermediate certificates" }
        (intermediates(&answers, &status.active_root_id, now))
        p.note { "Each datacenter signs the certificates of its services itself. It needs the primary datacenter only to renew its own." }
        h2 { "Roots" }
        (roots(&status.roots))
        p.note { code { "causeway connect ca rotate" } " replaces the active root." }
    };
    Ok(tabbed_page(cx, dc, "certificates", &content).await)
}

/// Explains why no datacenter has returned certificates. Fails only if the token may not read them.
fn without_authority(answers: &[(&String, Answer)]) -> Result<Markup, PageError> {
    let errors = answers.iter().filter_map(|(name, answer)| Some((name, answer.as_ref().err()?)));
    let (absent, failed): (Vec<_>, Vec<_>) =
        errors.partition(|(_, error)| error.status == StatusCode::NOT_FOUND);
    if let Some(&(_, error)) = failed.iter().find(|(_, error)| error.is_denied()) {
        return Err(error.clone());
    }
    let absent = name_or_count(absent.iter().map(|(name, _)| name.as_str()), "datacenter");
    Ok(html! {
        @if !absent.is_empty() {
            p { "There is no certificate authority yet in " (absent) ". It is created when the first proxy starts." }
        }
        @for (name, error) in failed { p.notice.warning { "The certificates of " (name) " are unknown: " (error.text) } }
    })
}

fn intermediates(answers: &[(&String, Answer)], active_root: &str, now: Timestamp) -> Markup {
    let field = |answer: &Answer, show: fn(&Intermediate) -> Markup| {
        answer.as_ref().ok().and_then(|it| it.intermediate.as_ref()).map(show).unwrap_or_default()
    };
    table(
        answers,
        &[
            ("Datacenter", &|(name, _)| html! { (name) }),
            ("State", &|(_, answer)| state(answer, active_root, now)),
            ("Signed by", &|(_, answer)| field(answer, |it| short_id(&it.root_id))),
            ("Renewal", &|(_, answer)| field(answer, |it| time(it.renew_at))),
            ("Expires", &|(_, answer)| field(answer, |it| time(it.not_after))),
        ],
    )
}

fn state(answer: &Answer, active_root: &str, now: Timestamp) -> Markup {
    match answer.as_ref().map(|status| &status.intermediate) {
        Err(error) if error.status != StatusCode::NOT_FOUND => {
            html! { (badge("left", "unknown")) " " span.note { (error.text) } }
        }
        Err(_) | Ok(None) => badge("critical", "no certificate"),
        Ok(Some(it)) if it.not_after.0 < now.0 => badge("critical", "expired"),
        Ok(Some(it)) if it.renew_at.0 < now.0 => badge("warning", "renewal overdue"),
        Ok(Some(it)) if *it.root_id != *active_root => badge("warning", "signed by another root"),
        Ok(Some(_)) => badge("passing", "valid"),
    }
}

fn roots(roots: &[Root]) -> Markup {
    let state = |root: &&Root| {
        html! {
            @if root.active { (badge("passing", "active")) } @else {
                (badge("left", "replaced"))
                @if let Some(until) = root.trusted_until { " " span.note { "trusted until " (time(until)) } }
            }
        }
    };
    table(
        roots,
        &[
            ("Root", &|root| short_id(&root.id)),
            ("State", &state),
            ("Name", &|root| html! { (root.name) }),
            ("Expires", &|root| time(root.not_after)),
        ],
    )
}

/// Shows the first four bytes of a fingerprint such as `c7:bd:55:4b:64:...`.
fn short_id(id: &str) -> Markup {
    html! { code title=(id) { (id.get(..11).unwrap_or(id)) } }
}

fn time(Timestamp(millis): Timestamp) -> Markup {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok();
    let format = format_description!("[year]-[month]-[day] [hour]:[minute] UTC");
    html! { (time.and_then(|time| time.format(format).ok()).unwrap_or_default()) }
}
