//! The report pages of drills, at desktop and phone width, with light and dark colours.

use drills::report::files;
use tests::{
    browser::{Browser, Screen},
    sample_report::SampleReport,
};

use super::check_page;

/// Reports with very different contents.
fn sample_reports() -> [(&'static str, SampleReport); 5] {
    let default = SampleReport { datacenters: 3, outages: 1, outage_seconds: 10, passed: true };
    [
        ("passed", default),
        ("failed", SampleReport { passed: false, ..default }),
        ("many", SampleReport { datacenters: 5, ..default }),
        ("short", SampleReport { datacenters: 2, outage_seconds: 2, ..default }),
        ("long", SampleReport { outages: 10, outage_seconds: 30, ..default }),
    ]
}

#[tokio::test]
async fn report_pages_are_readable_on_desktop_and_phone_in_both_themes() {
    let Some(mut browser) = Browser::start().await else { return };
    let dir = tempfile::tempdir().unwrap();
    let drills = sample_reports().map(|(name, drill)| (name.to_owned(), drill.build()));
    let mut pages = vec![files::INDEX.to_owned()];
    for (name, report) in &drills {
        files::write(&dir.path().join(name), report).unwrap();
        pages.push(format!("{name}/{}", files::PAGE));
    }
    files::write_index(dir.path(), &drills).unwrap();
    for page in pages {
        browser.open(&format!("file://{}", dir.path().join(&page).display())).await;
        for screen in [Screen::DESKTOP, Screen::PHONE] {
            for screen in [screen, screen.dark()] {
                browser.show_on(screen).await;
                let (plots, texts) = check_page(&mut browser, &format!("{page}, {screen:?}")).await;
                assert!(
                    plots >= if page == files::INDEX { 0 } else { 10 },
                    "{page}: {plots} plots"
                );
                assert!(texts >= 20, "{page}: {texts} texts");
            }
        }
    }
}
