//! TLS for the clients of an ingress gateway, with its leaf certificate or one from files.
//!
//! Without a usable certificate, connections are closed. Later, the last usable one stays.

use std::{error::Error, net::IpAddr, sync::Arc, time::Duration};

use api::config_entry::mesh::ListenerTls;
use certs::{mesh::tls::PublicTls, store::PemBundle};
use discovery::{certificates::Leaf, ingress_ports::IngressListener, watch::Watched};
use tokio::{fs::read_to_string, time::timeout};
use tracing::{debug, error};

use crate::{
    credentials,
    inbound::HANDSHAKE_TIMEOUT,
    listener::{Handler, handler},
    socket::Socket,
    source::Source,
};

/// How often the files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

struct TlsPort {
    tls: Watched<PublicTls>,
    inner: Handler,
}

/// Puts TLS in front of a handler if its listener asks for that.
pub(crate) fn secure(source: &Source, listener: &IngressListener, inner: Handler) -> Handler {
    let Some(settings) = listener.tls.clone() else { return inner };
    let context = source.context.clone();
    let protocols = listener.served.protocols();
    let mut leaves = Leaf::watch(&context.agent, &source.reporter.service);
    let tls = Watched::computed(|publisher| async move {
        loop {
            let leaf = leaves.latest().await;
            match load(&settings, Option::as_ref(&leaf), protocols).await {
                Ok(tls) => publisher.set(tls),
                Err(error) if context.should_warn("ingress certificate") => {
                    error!(files = ?settings.files, %error, "cannot load the certificate of a listener");
                }
                Err(_) => {}
            }
            let _is_due = timeout(RELOAD_INTERVAL, leaves.changed()).await;
        }
    });
    handler(Arc::new(TlsPort { tls, inner }), TlsPort::serve)
}

async fn load(
    settings: &ListenerTls,
    leaf: Option<&Leaf>,
    protocols: &[&str],
) -> Result<PublicTls, Box<dyn Error + Send + Sync>> {
    let (certificates, key) = match (&settings.files, leaf) {
        (Some((certificate, key)), _) => {
            (read_to_string(certificate).await?, read_to_string(key).await?)
        }
        (None, Some(leaf)) => (leaf.certificates.clone(), leaf.key.clone()),
        (None, None) => return Err("the token may not represent the gateway".into()),
    };
    let bundle = PemBundle { certificates, key, authorities: Vec::new() };
    Ok(PublicTls::new(&bundle, &credentials::limits(&settings.policy), protocols)?)
}

impl TlsPort {
    async fn serve(self: Arc<Self>, mut socket: Socket, client: IpAddr) {
        let record = std::mem::take(&mut socket.record);
        let confirmation = std::mem::take(&mut socket.confirmation);
        let handshake =
            Box::pin(async { self.tls.get().await.accept(socket.reading_ahead()).await });
        let accepted = timeout(HANDSHAKE_TIMEOUT, handshake).await;
        let mut socket = match accepted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => Socket::wrap(stream),
            Err(error) => return debug!(%client, %error, "connection ended during the handshake"),
        };
        (socket.record, socket.confirmation) = (record, confirmation);
        (self.inner)(socket, client).await;
    }
}
