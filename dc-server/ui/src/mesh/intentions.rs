//! The list of all intentions.

use api::{acl::DefaultPolicy, intention::Intention};
use maud::html;

use super::{edit_url, effect, form_url, service_link, tabbed_page, title, verdict};
use crate::{
    api::PageError,
    document::{Context, Page, table},
    links::Url,
    pager::{Pager, matches, search},
};

pub(crate) async fn page(cx: &Context<'_>, dc: &str) -> Result<Page, PageError> {
    let (mut intentions, default): (Vec<Intention>, _) =
        cx.api.read_intentions(dc, Url::new("/v1/connect/intentions")).await?;
    let wanted = cx.request.query.get("q");
    intentions.retain(|it| {
        [&it.source_name, &it.destination_name, &it.description]
            .iter()
            .any(|it| matches(it, wanted))
    });
    let pager = Pager::new(&cx.request.query, intentions.len());
    let content = html! {
        p {
            "The first intention that matches decides, in all datacenters. Without one, connections are "
            (verdict(default == DefaultPolicy::Allow)) " by the default policy."
        }
        (search("Service or description", wanted, &html! {}))
        p.actions { a.button.secondary href=(form_url(cx, dc, "create", "", "")) { "Create an intention" } }
        @if intentions.is_empty() { p { "No intentions found." } } @else {
            (table(pager.visible(&intentions), &[
                ("Source", &|it| service_link(cx, dc, &it.source_name)),
                ("Destination", &|it| service_link(cx, dc, &it.destination_name)),
                ("Connections", &|it| effect(it)),
                ("Description", &|it| html! { (it.description) }),
                ("Intention", &|it| html! {
                    a href=(edit_url(cx, dc, it)) aria-label={ "Change " (title(&it.source_name, &it.destination_name)) } { "Change" }
                }),
            ]))
        }
        (pager.links(&cx.page_of(dc, "intentions").with_some("q", wanted)))
    };
    Ok(tabbed_page(cx, dc, "intentions", &content).await)
}
