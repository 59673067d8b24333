//! Reports of drills from a directory: overview, single reports, and the comparison of two runs.

use std::{
    path::{Path, PathBuf},
    slice,
};

use axum::{
    body::Body,
    http::{Response, StatusCode, header},
    response::IntoResponse,
};
use drills::report::{
    DrillReport, Verdict,
    compare::{Comparison, LimitOutcome, compare},
    files, page,
};
use maud::{Markup, html};

use crate::{
    api::PageError,
    document::{Context, OPERATOR, Outcome, Page, Section, table},
    health::badge,
    pager::Pager,
};

/// Reports contain their styles, and nothing else that a browser would load.
const REPORT_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'";

/// Reports contain the names of nodes and datacenters, and errors.
const DENIED: &str = "Permission denied: reports of drills require 'operator:read'";

/// Identifies a report: one drill begins at a time.
fn id(report: &DrillReport) -> String {
    format!("{} {}", report.began, report.drill)
}

/// Returns when a drill started, such as `2026-01-31 12:00:00 UTC`.
fn started(report: &DrillReport) -> String {
    report.began.replace('T', " ").replace('Z', " UTC")
}

/// Reads the reports, the latest first.
async fn read(dir: &Path) -> Result<Vec<DrillReport>, PageError> {
    let dir: PathBuf = dir.to_owned();
    let read = tokio::task::spawn_blocking(move || files::read(&dir)).await;
    let text = match read {
        Ok(Ok(mut reports)) => {
            reports.sort_by_key(|report| std::cmp::Reverse(id(report)));
            return Ok(reports);
        }
        Ok(Err(files::FilesError::NoReports(_))) => return Ok(Vec::new()),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    Err(PageError::new(StatusCode::INTERNAL_SERVER_ERROR, text))
}

/// Shows one report, a comparison, or all reports.
pub(crate) async fn page(cx: &Context<'_>) -> Result<Outcome, PageError> {
    let Some(dir) = &cx.config.reports else {
        let text = "No directory for reports of drills is configured (ui_config.drill_reports)";
        return Err(PageError::not_found(text));
    };
    if cx.config.acls && cx.api.readable(&[OPERATOR]).await?.is_empty() {
        return Err(PageError::new(StatusCode::FORBIDDEN, DENIED));
    }
    let reports = read(dir).await?;
    let find = |wanted: &str| {
        let found = reports.iter().find(|report| id(report) == wanted);
        found.ok_or_else(|| PageError::not_found("There is no such report"))
    };
    let query = &cx.request.query;
    if query.has("report") {
        return Ok(Outcome::Response(complete(page::write(find(query.get("report"))?))));
    }
    let selected: Vec<&str> = query.all("compare").collect();
    let content = match selected[..] {
        [] => list(cx, &reports, None),
        [one, other] => {
            let a = find(one)?;
            let b = find(other)?;
            let (before, after) = if a.began <= b.began { (a, b) } else { (b, a) };
            comparison(cx, before, after, &compare(slice::from_ref(before), slice::from_ref(after)))
        }
        _ => list(cx, &reports, Some("Select two reports to compare them.")),
    };
    Ok(Outcome::Page(Page::new(Section::Drills, "Drills", content).without_updates()))
}

fn complete(html: String) -> Response<Body> {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, REPORT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, html).into_response()
}

fn result(verdict: Verdict) -> Markup {
    let class = match verdict {
        Verdict::Met => "passing",
        Verdict::Inconclusive | Verdict::NotTested => "warning",
        Verdict::Exceeded => "critical",
    };
    badge(class, verdict.label())
}

fn list(cx: &Context<'_>, reports: &[DrillReport], notice: Option<&str>) -> Markup {
    let pager = Pager::new(&cx.request.query, reports.len());
    html! {
        h1 { "Drills" }
        @if let Some(notice) = notice { p.notice role="alert" { (notice) } }
        @if reports.is_empty() { p { "There are no reports yet. " code { "causeway drill" } " writes them." } } @else {
            form {
                (table(pager.visible(reports), &[
                    ("Compare", &|report| html! {
                        input type="checkbox" name="compare" value=(id(report)) aria-label={ "Compare " (id(report)) };
                    }),
                    ("Result", &|report| html! { (result(report.verdict)) }),
                    ("Drill", &|report| html! { a href=(cx.page("drills").with("report", &id(report))) { (report.drill) } }),
                    ("Plan", &|report| html! { (report.plan) }),
                    ("Started", &|report| html! { (started(report)) }),
                    ("Version", &|report| html! { (report.version) }),
                ]))
                p.actions { button { "Compare two drills" } }
            }
        }
        (pager.links(&cx.page("drills")))
    }
}

fn comparison(
    cx: &Context<'_>,
    before: &DrillReport,
    after: &DrillReport,
    comparison: &Comparison,
) -> Markup {
    let outcome = |outcome: &Option<LimitOutcome>| {
        html! {
            @match outcome {
                Some(outcome) => { (result(outcome.verdict)) " " (outcome.measured) },
                None => "not checked",
            }
        }
    };
    let number =
        |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |value| format!("{value:.2}"));
    html! {
        p.path { a href=(cx.page("drills")) { "Drills" } }
        h1 { "Comparison" }
        p {
            b { (before.drill) } " of " (started(before)) ", then " b { (after.drill) } " of " (started(after))
        }
        @if comparison.drills.is_empty() { p.notice { "These are different drills, or drills on different plans." } }
        @for drill in &comparison.drills {
            h2 { "Limits" }
            (table(&drill.limits, &[
                ("Limit", &|limit| html! { (limit.what) }),
                ("Before", &|limit| html! { (outcome(&limit.before)) }),
                ("After", &|limit| html! { (outcome(&limit.after)) }),
            ]))
            h2 { "Figures" }
            (table(&drill.figures, &[
                ("Figure", &|figure| html! { (figure.name) }),
                ("Before", &|figure| html! { (number(figure.before)) }),
                ("After", &|figure| html! { (number(figure.after)) }),
                ("Change", &|figure| html! {
                    @if let Some(percent) = figure.percent { (format!("{percent:+.0} %")) }
                    @if figure.worse { " " (badge("warning", "worse")) }
                }),
            ]))
        }
    }
}
