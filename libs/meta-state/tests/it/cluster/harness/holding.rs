//! Open files: what leaders know of them, what clients say, and that no open file is freed.

use super::*;
use fusefs_meta_state::Judgement;
use fusefs_types::txn::Rest;

impl Cluster {
    /// Next number of a client's opens and closes.
    pub(super) fn order(&mut self, n: usize) -> u64 {
        self.clients[n].orders += 1;
        self.clients[n].orders
    }

    /// A leader's turn about orphans.
    pub(super) fn judge(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        let term = node.term;
        let Judgement { free, mut ask, list, .. } = node.open_files.look(&node.p, Ino(0), 1000);
        ask.extend(list.into_iter().map(|(session, _)| (session, Vec::new())));
        let is_time = self.random(6) == 0;
        let node = &mut self.nodes[i];
        let rests = if is_time { node.open_files.rest(&node.p) } else { Vec::new() };
        if !rests.is_empty() {
            self.count("sessions rest");
            self.pool.push(Msg::Propose { to: i, command: Internal::Rest { sessions: rests } });
        }
        if !free.is_empty() {
            self.pool.push(Msg::Propose { to: i, command: Internal::FreeUnheld { inos: free, term } });
        }
        self.pool.extend(ask.into_iter().map(|(session, inos)| Msg::Ask { from: i, term, session, inos }));
    }

    /// A command was applied: the leader that proposed it learns so, unless another one leads by now.
    pub(super) fn logged(&mut self, to: usize, command: &Internal) -> Check {
        let node = &mut self.nodes[to];
        match command {
            Internal::FreeUnheld { inos, term } => {
                if *term == node.term {
                    node.open_files.freed(inos);
                }
                self.count("orphans freed");
                self.open_files_exist()?;
            }
            Internal::Revoke { delegation, term } => self.revoked(to, *delegation, *term)?,
            Internal::Rest { sessions } => {
                let mine = sessions.iter().filter(|r| r.number >> 32 == node.term);
                mine.for_each(|r| node.open_files.rested(r.session, r.number));
                self.rests_are_true()?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The leader logs that a session rests no longer, before it tells the session that a file is open.
    pub(super) fn stir(&mut self, to: usize, session: SessionId, stir: Option<u64>) -> Check {
        let resting = self.nodes[to].p.is_resting(session);
        if let Some(number) = self.nodes[to].open_files.must_stir(stir, resting) {
            self.count("a resting session opens a file");
            let command = Internal::Rest { sessions: vec![Rest { session, number, held: None, order: 0 }] };
            _ = self.internal(to, command.clone())?;
            self.logged(to, &command)?;
        }
        Ok(())
    }

    pub(super) fn holding(&mut self, msg: Msg) -> Check {
        match msg {
            Msg::Make { to, caller, write, order } => {
                let (session, last) = (caller.session, self.nodes[to].p.last());
                let (birth, stir) = self.nodes[to].open_files.creating(session, last, order);
                self.stir(to, session, stir)?;
                self.pool.push(Msg::Apply { to, caller, write, birth });
            }
            Msg::Apply { to, caller, write, birth } => self.make(to, caller, write, birth)?,
            Msg::Born { to, birth, reply } => {
                let ino = match &*reply {
                    Msg::Reply { result: Ok(WriteReply::Created { attr, .. }), .. } => Some(attr.ino),
                    _ => None,
                };
                self.nodes[to].open_files.created(birth, ino, false);
                self.pool.push(*reply);
            }
            Msg::Open { to, session, token, ino, order } => {
                let ok = self.open(to, session, token, ino, order)?;
                self.pool.extend(ok.map(|ok| Msg::Opened { session, ino, order, ok }));
            }
            Msg::Opened { session, ino, order, ok } => {
                let Some(n) = self.clients.iter().position(|c| c.session == session) else { return Ok(()) };
                if self.clients[n].opening == Some((ino, order)) {
                    self.clients[n].opening = None;
                    self.clients[n].doing = None;
                    if ok {
                        self.has_open(n, ino)?;
                    }
                }
            }
            Msg::Close { to, session, inos, order } => self.nodes[to].open_files.close(session, &inos, order),
            Msg::Ask { from, term, session, inos } => self.report_held(from, term, session, inos),
            Msg::Denied { to, term, session, inos, order } => {
                if self.nodes[to].term == term {
                    self.nodes[to].open_files.replied(session, &inos, order);
                }
            }
            Msg::Listed { to, term, session, inos, order } => {
                if self.nodes[to].term == term {
                    self.nodes[to].open_files.listed(session, &inos, order);
                }
            }
            odd => return Err(format!("unexpected {odd:?}")),
        }
        Ok(())
    }

    fn make(&mut self, to: usize, caller: Caller, write: Write, birth: u64) -> Check {
        let (session, op) = (caller.session, caller.op);
        let asked = write.clone();
        let result = match self.apply(to, Body::Client(caller, write)) {
            CommandOutcome::Client(Err(FsError::TooOld)) => {
                self.nodes[to].open_files.created(birth, None, false);
                return Ok(());
            }
            CommandOutcome::Client(result) => result,
            other => return Err(format!("odd outcome {other:?}")),
        };
        let result = self.lend(to, (session, &asked), result);
        self.learn(to, session, op, &result)?;
        let reply = Box::new(Msg::Reply { from: to, session, op, result });
        self.pool.push(Msg::Born { to, birth, reply });
        Ok(())
    }

    /// Opens an inode for a session. None: the client must try again.
    fn open(&mut self, to: usize, session: SessionId, token: Token, ino: Ino, order: u64) -> Check<Option<bool>> {
        let Ok(opened) = self.nodes[to].open_files.open(session, ino, order) else { return Ok(Some(false)) };
        match self.nodes[to].p.read(session, &Read::Open { ino, write: false, name: None, beyond: None }) {
            Ok(ReadReply::Attr(attr)) if attr.nlink == 0 && !opened.known => {
                self.nodes[to].open_files.close(session, &[ino], order);
                Ok(Some(false))
            }
            Ok(_) => self.stir(to, session, opened.stir).map(|()| Some(true)),
            Err(FsError::Conflict) => Ok(None),
            Err(FsError::NotAttached) => {
                _ = self.internal(to, Internal::Attach { session, token })?;
                Ok(None)
            }
            Err(_) => Ok(Some(false)),
        }
    }

    /// A client says what it holds, unless it sleeps or a file of unknown number is being made.
    fn report_held(&mut self, to: usize, term: u64, session: SessionId, inos: Vec<Ino>) {
        let Some(n) = self.clients.iter().position(|c| c.session == session) else { return };
        let making = matches!(&self.clients[n].doing, Some(Doing::Write { write, .. }) if write.creates_file());
        if making || self.clients[n].asleep_until > self.now {
            return;
        }
        let order = self.order(n);
        let c = &self.clients[n];
        let holds = |ino: &Ino| c.open.contains(ino) || c.opening.is_some_and(|(opening, _)| opening == *ino);
        self.pool.push(if inos.is_empty() {
            let all = c.open.iter().copied().chain(c.opening.map(|(ino, _)| ino));
            let inos = all.filter(|ino| self.owner((*ino).into()) == to).collect();
            Msg::Listed { to, term, session, inos, order }
        } else {
            let inos = inos.into_iter().filter(|ino| !holds(ino)).collect();
            Msg::Denied { to, term, session, inos, order }
        });
    }

    /// A client was told that it has a file open.
    pub(super) fn has_open(&mut self, n: usize, ino: Ino) -> Check {
        self.clients[n].open.insert(ino);
        self.rests_are_true()?;
        self.open_files_exist()
    }
    pub(super) fn open_files_exist(&self) -> Check {
        for c in &self.clients {
            for ino in &c.open {
                let told = !self.outcomes.is_unborn(*ino) && !c.lendings.untold.contains_key(ino);
                if told && self.nodes[self.owner((*ino).into())].p.inode(*ino).is_err() {
                    return Err(format!("{ino:?} was freed although {:?} holds it open", c.session));
                }
            }
        }
        Ok(())
    }
    /// What the log says of a resting session names all that its client has open. Otherwise only a change of leader and
    /// a removal are missing for an open file to be freed.
    pub(super) fn rests_are_true(&self) -> Check {
        for (i, node) in self.nodes.iter().enumerate() {
            for earlier in node.p.earlier_sessions(Hlc(u64::MAX)) {
                let client = self.clients.iter().find(|c| c.session == earlier.session);
                let (Some(c), Some((listed, _))) = (client, earlier.held) else { continue };
                let is_told = |ino: &&Ino| !self.outcomes.is_unborn(**ino) && !c.lendings.untold.contains_key(ino);
                let mut here = c.open.iter().filter(is_told).filter(|ino| self.owner((**ino).into()) == i);
                if let Some(ino) = here.find(|ino| !listed.contains(ino)) {
                    return Err(format!("the log says that {:?} rests without {ino:?}, which it holds", c.session));
                }
            }
        }
        Ok(())
    }
    /// Orphans that no client holds.
    pub(super) fn leaks(&self) -> bool {
        let held = |ino: Ino| self.clients.iter().any(|c| c.open.contains(&ino));
        self.nodes.iter().any(|n| n.p.list_orphans(Ino(0), usize::MAX).0.iter().any(|o| !held(o.ino)))
    }
}
