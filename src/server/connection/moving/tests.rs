//! Connections move between threads while they send commands.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ringfort_node::os::tasks::spawn_local;
use ringfort_node::testing::Alone;
use ringfort_node::Local;
use ringfort_node::SharedWorker;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use crate::arrival::{ArrivalSender, NewClient, Port};
use crate::connection::{self, ClientThread};
use crate::event_loop::turn;

const CLIENTS: usize = 8;
const MOVED_MIN: usize = 50;
const PIPELINE: usize = 7;

/// Sends pipelined increments and some reads, and checks that each reply arrives once and in order.
fn count(stream: TcpStream, key: usize, is_over: &AtomicBool) {
    let mut replies = BufReader::new(stream.try_clone().unwrap());
    let mut stream = stream;
    let mut line = String::new();
    let mut expected = 0;
    while !is_over.load(Relaxed) {
        let asked = format!("INCR key:{key}\r\n").repeat(PIPELINE);
        let sample = format!("DECRBY key:{key} 0\r\nSTRLEN key:{key}\r\n");
        let looks = expected % 3 == 0;
        stream.write_all(asked.as_bytes()).unwrap();
        if looks {
            stream.write_all(sample.as_bytes()).unwrap();
        }
        let mut read_input = |number: usize| {
            line.clear();
            replies.read_line(&mut line).unwrap();
            assert_eq!(line, format!(":{number}\r\n"));
        };
        for _ in 0..PIPELINE {
            expected += 1;
            read_input(expected);
        }
        if looks {
            read_input(expected);
            read_input(expected.to_string().len());
        }
    }
}

#[test]
fn a_connection_loses_nothing_when_another_thread_takes_it_over() {
    let dir = tempfile::tempdir().unwrap();
    let alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = Arc::new(SharedWorker::new(alone.worker, 2));
    let runtime = ringfort_node::os::tasks::runtime().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let channels: Vec<_> = (0..2).map(|_| mpsc::channel(CLIENTS)).collect();
        let siblings: Vec<ArrivalSender> =
            channels.iter().map(|channel| channel.0.clone()).collect();
        let mut threads: Vec<Rc<ClientThread>> = Vec::new();
        for (thread, (_, accepted)) in channels.into_iter().enumerate() {
            let local = ClientThread::new(Local::new(worker.clone(), thread), siblings.clone());
            threads.push(local.clone());
            let inbox = turn::ThreadInbox {
                arrivals: accepted,
                signals: Arc::default(),
                is_permanent: true,
            };
            spawn_local(async move { turn::serve_clients(&local, inbox).await });
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        for key in 0..CLIENTS {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (stream, _) = listener.accept().unwrap();
            stream.set_nonblocking(true).unwrap();
            let inbox = threads[0].shared.connection_permit().unwrap();
            let address = stream.peer_addr().unwrap();
            connection::take_over(
                &threads[0],
                NewClient::new(stream, address, Port::Plain, inbox),
            );
            let is_over = is_over.clone();
            clients.push(thread::spawn(move || count(client, key, &is_over)));
        }
        let open = |thread: usize| threads[thread].connections();
        let (mut moved, began) = (0, Instant::now());
        while moved < MOVED_MIN {
            assert!(
                began.elapsed() < Duration::from_secs(60),
                "{moved} were moved"
            );
            for (from, to) in [(0, 1), (1, 0)] {
                let before = open(to);
                threads[from].to_move.set((to, CLIENTS / 2));
                tokio::time::sleep(Duration::from_millis(2)).await;
                threads[from].to_move.set((to, 0));
                moved += open(to).saturating_sub(before);
            }
        }
        // Both usually have clients, and then stage their writes without the worker.
        let turns = |local: &Rc<ClientThread>| local.writes.borrow().number();
        while !threads.iter().all(|local| turns(local) > 0) {
            assert!(began.elapsed() < Duration::from_secs(60));
            threads[0].to_move.set((1, CLIENTS / 4));
            tokio::time::sleep(Duration::from_millis(2)).await;
            threads[1].to_move.set((0, CLIENTS / 4));
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        is_over.store(true, Relaxed);
        while !clients.iter().all(thread::JoinHandle::is_finished) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        for client in clients {
            client.join().unwrap();
        }
    });
}
