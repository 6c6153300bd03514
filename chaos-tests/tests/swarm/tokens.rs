//! Tokens that are revoked or rotated under the mounts.

use super::{
    events::kill_client,
    world::{SOON, SwarmWorld},
};
use crate::{backup::json, eviction::Application};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{Rng, nemesis::pause},
    secrets::replace,
    stack::eventually,
};
use std::{fs, time::Duration};

impl SwarmWorld {
    /// The ID and the secret of a new token of the volume.
    fn create_token(&self) -> Result<[String; 2]> {
        let made = json(&self.stack, "token create swarm --role volume --volume work")?;
        let [id, secret] = ["token", "secret"].map(|key| made[key].as_str().map(String::from).context(key));
        Ok([id?, secret?])
    }

    fn restore_token(&self, seat: usize) -> Result<()> {
        replace(&self.token_file(seat), &fs::read_to_string(self.stack.dir.token_file())?)
    }

    /// A client is killed while the token in its file is revoked. It keeps the session with its secret.
    pub fn kill_without_token(&self, seat: usize, rng: &mut Rng) -> Result<()> {
        let (mount, [id, secret]) = (&self.stack.clients[self.first_client + seat], self.create_token()?);
        // In this order, or the session could adopt the token and be suspended.
        self.run(&format!("token revoke {id}"))?;
        replace(&self.token_file(seat), &secret)?;
        let upgrade = self.run(&format!("upgrade {}", mount.mountpoint.display()));
        ensure!(upgrade.is_err_and(|error| error.to_string().contains("was revoked")), "the token still counts");
        kill_client(mount, rng)?;
        self.restore_token(seat)
    }

    /// A metanode and a client connect anew while only the servers have the new cluster token.
    pub fn rotate_token(&mut self, seat: usize, server: usize, rng: &mut Rng) -> Result<()> {
        let (file, ca) = (self.stack.dir.token_file(), self.run("tls ca")?);
        replace(&file, &format!("{:064x}\n{}\n", rng.next(), fs::read_to_string(&file)?.trim()))?;
        ensure!(self.run("tls ca")? != ca);
        pause(Duration::from_secs(3)); // servers read the file twice
        let metanode = &mut self.stack.servers.metanodes[server];
        ensure!(metanode.kill(), "{} had ended: {}", metanode.name(), metanode.log_tail());
        metanode.start()?;
        metanode.wait_http("/readyz")?;
        kill_client(&self.stack.clients[self.first_client + seat], rng)?;
        (0..self.seats.len()).try_for_each(|seat| self.restore_token(seat))
    }

    /// A mount's token is revoked while it has unsent data, which it sends once its file has a valid one.
    pub fn suspend(&mut self, seat: usize) -> Result<()> {
        self.compare()?;
        let ([id, secret], top) = (self.create_token()?, |seat| self.stack.at(self.first_client + seat).join("top"));
        replace(&self.token_file(seat), &secret)?;
        eventually(SOON, || Ok(self.run("session list")?.contains(&id))).context("the session has not taken it")?;
        let mut writer = Application::start(&top(seat))?;
        writer.does("f = open('suspended', O_WRONLY | O_CREAT); fsync(f); write(f, b's' * 2**20)")?;
        ensure!(self.run(&format!("token revoke {id}"))?.contains("is suspended"));
        let mut may_open = || anyhow::Ok(writer.tries("close(open('suspended', O_RDONLY))")? == "ok");
        eventually(SOON, || Ok(!may_open()?)).context("the mount works on")?;
        self.restore_token(seat)?;
        eventually(SOON, may_open).context("the mount stays suspended")?;
        // The first may report the suspension.
        eventually(SOON, || Ok(writer.tries("fsync(f)")? == "ok"))?;
        ensure!(fs::read(top(2).join("suspended"))? == vec![b's'; 1 << 20], "unsent data is lost");
        writer.does("close(f); unlink('suspended')")?;
        self.compare().map(drop)
    }
}
