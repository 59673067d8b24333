//! A DNS client.

use std::net::{Ipv4Addr, SocketAddr};

use super::timeouts;
use hickory_proto::{
    op::{Edns, Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

/// Maximum UDP payload that the client accepts (EDNS).
pub const PAYLOAD_MAX: u16 = 1232;

/// A client of the DNS server at an address.
#[derive(Debug, Clone, Copy)]
pub struct DnsClient(pub SocketAddr);

/// Creates a query.
///
/// # Panics
///
/// If the name is invalid.
pub fn question(name: &str, kind: RecordType) -> Message {
    let name = Name::from_ascii(name).expect("a valid name");
    let mut message = Message::query();
    message.add_query(Query::query(name, kind));
    let mut edns = Edns::new();
    edns.set_max_payload(PAYLOAD_MAX);
    message.set_edns(edns);
    message
}

/// Returns the response code and the sorted data of all answer records.
pub fn summarize(message: &Message) -> (ResponseCode, Vec<String>) {
    let mut data: Vec<String> =
        message.answers.iter().map(|record| record.data.to_string()).collect();
    data.sort();
    (message.response_code, data)
}

impl DnsClient {
    /// Sends a query over UDP.
    pub async fn query(self, name: &str, kind: RecordType) -> Result<Message, String> {
        let question = question(name, kind);
        let bytes = self.send(&question.to_vec().map_err(|e| e.to_string())?).await?;
        let answer = Message::from_vec(&bytes).map_err(|error| error.to_string())?;
        assert_eq!(answer.id, question.id, "response to another query");
        Ok(answer)
    }

    /// Sends a datagram and returns the response.
    pub async fn send(self, bytes: &[u8]) -> Result<Vec<u8>, String> {
        let exchange = async {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
            socket.connect(self.0).await?;
            socket.send(bytes).await?;
            let mut answer = vec![0; 65_536];
            let len = socket.recv(&mut answer).await?;
            answer.truncate(len);
            Ok::<_, std::io::Error>(answer)
        };
        let answer =
            timeout(timeouts::IMMEDIATE, exchange).await.map_err(|_| "no response".to_owned())?;
        answer.map_err(|error| error.to_string())
    }

    /// Sends several queries over one TCP connection and returns the responses in order of arrival.
    pub async fn query_over_tcp(self, questions: &[Message]) -> Result<Vec<Message>, String> {
        let exchange = async {
            let mut stream = TcpStream::connect(self.0).await.map_err(|e| e.to_string())?;
            for question in questions {
                let bytes = question.to_vec().map_err(|error| error.to_string())?;
                let len = u16::try_from(bytes.len()).map_err(|error| error.to_string())?;
                stream.write_u16(len).await.map_err(|error| error.to_string())?;
                stream.write_all(&bytes).await.map_err(|error| error.to_string())?;
            }
            let mut answers = Vec::new();
            for _ in questions {
                let len = stream.read_u16().await.map_err(|error| error.to_string())?;
                let mut bytes = vec![0; len.into()];
                stream.read_exact(&mut bytes).await.map_err(|error| error.to_string())?;
                answers.push(Message::from_vec(&bytes).map_err(|error| error.to_string())?);
            }
            Ok(answers)
        };
        timeout(timeouts::IMMEDIATE, exchange).await.map_err(|_| "no response".to_owned())?
    }
}
