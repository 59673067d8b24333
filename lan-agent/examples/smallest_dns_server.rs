//! The smallest DNS servers with the UDP loop of the agent and with that of hickory-server. Both answer every question
//! with the same three addresses, on one socket for each core. `make bench-reads` compares them.
//!
//!     smallest_dns_server ADDRESS agent|hickory

#[expect(dead_code, reason = "the agent needs more of it")]
#[path = "../src/dns/datagrams.rs"]
mod datagrams;

use std::{error::Error, future::pending, io, net::SocketAddr, thread::available_parallelism};

use hickory_proto::{
    op::{Header, HeaderCounts, Message, Metadata},
    rr::{Name, RData, Record, rdata::A},
};
use hickory_server::{
    Server,
    net::runtime::Time,
    server::{Request, RequestHandler, ResponseHandler, ResponseInfo},
    zone_handler::MessageResponseBuilder,
};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use self::datagrams::{DatagramBuffer, DatagramSocket};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let addr: SocketAddr = std::env::args().nth(1).ok_or("the address is missing")?.parse()?;
    let mut hickory = Server::new(Handler);
    for _ in 0..available_parallelism()?.get() {
        match std::env::args().nth(2).as_deref() {
            Some("agent") => drop(tokio::spawn(serve(DatagramSocket::bind(addr)?))),
            Some("hickory") => hickory.register_socket(bind(addr)?),
            _ => return Err("name the loop: agent or hickory".into()),
        }
    }
    pending().await
}

fn records(name: &Name) -> Vec<Record> {
    let record = |last| Record::from_rdata(name.clone(), 0, RData::A(A::new(10, 0, 0, last)));
    (0..3).map(record).collect()
}

async fn serve(socket: DatagramSocket) -> io::Result<()> {
    let mut buffer = DatagramBuffer::new();
    loop {
        socket.receive(&mut buffer).await?;
        for (bytes, from) in buffer.datagrams() {
            let mut message = Message::from_vec(bytes).map_err(io::Error::other)?;
            message.metadata = Metadata::response_from_request(&message.metadata);
            message.answers = records(message.queries[0].name());
            socket.send(&message.to_vec().map_err(io::Error::other)?, from).await?;
        }
    }
}

fn bind(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM.nonblocking(), None)?;
    socket.set_reuse_port(true)?;
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

struct Handler;

#[async_trait::async_trait]
impl RequestHandler for Handler {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        mut sender: R,
    ) -> ResponseInfo {
        let answers = records(request.queries.queries()[0].original().name());
        let metadata = Metadata::response_from_request(&request.metadata);
        let response = MessageResponseBuilder::from_message_request(request).build(
            metadata,
            &answers,
            [],
            [],
            [],
        );
        let unsent = Header { metadata, counts: HeaderCounts::default() };
        sender.send_response(response).await.unwrap_or_else(|_| unsent.into())
    }
}
