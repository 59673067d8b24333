//! Log messages about rejected certificates.

use std::{io, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tracing_subscriber::fmt::MakeWriter;

use super::nodes::{ECHO, LinkNode, authority, bundle, keys, network, server};

#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for CapturedLog {
    type Writer = CapturedLog;

    fn make_writer(&self) -> CapturedLog {
        self.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_certificate_is_logged_once_on_both_sides() {
    let log = CapturedLog::default();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_max_level(tracing::Level::WARN)
        .with_writer(log.clone())
        .finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let network = network();
    let first_ca = authority();
    let second_ca = authority();
    let a = server("dc1", "a");
    let b = server("dc1", "b");
    let one = LinkNode::start(
        &network,
        "10.0.0.1:8300",
        &a,
        keys(bundle(&first_ca, &a, &[&first_ca, &second_ca])),
        1,
    );
    let two = LinkNode::start(
        &network,
        "10.0.0.2:8300",
        &b,
        keys(bundle(&second_ca, &b, &[&second_ca])),
        2,
    );
    for _ in 0..5 {
        one.call_target(&two.target(), ECHO, Bytes::new()).await.unwrap_err();
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    }
    let text = String::from_utf8(log.0.lock().clone()).unwrap();
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    for me in ["me=server a of dc1", "me=server b of dc1"] {
        let line = lines.iter().find(|line| line.contains(me)).expect(&text);
        assert!(line.contains("WARN"), "{line}");
        assert!(line.contains("issued by an unknown authority"), "{line}");
    }
}
