//! Runs rows in rounds. All file systems take their turn in each row, so that drift of the machine hits them alike.

use super::{
    cells::{self, Cell, Figures, Outcome},
    row::{Row, Site},
    steps::Steps,
    targets::BenchTarget,
};
use anyhow::Result;
use std::path::PathBuf;

/// The round that warms up: nothing that it measures counts.
pub const WARM_UP: u32 = 0;

/// Rows that build on each other's files.
pub struct RowGroup<A: 'static> {
    /// Threads that work at once.
    pub threads: u32,
    /// Each with what became of it, by target.
    rows: Vec<(&'static Row<A>, Vec<Outcome>)>,
}

impl<A: 'static> RowGroup<A> {
    /// Those rows whose name contains `only`.
    pub fn new(rows: &'static [Row<A>], only: &str, threads: u32) -> RowGroup<A> {
        let rows = rows.iter().filter(|row| row.name.contains(only)).map(|row| (row, Vec::new())).collect();
        RowGroup { threads, rows }
    }

    /// How many rows it has.
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// What they do.
    pub fn actions(&self) -> impl Iterator<Item = &'static A> {
        self.rows.iter().map(|(row, _)| &row.action)
    }

    /// Runs each row once on each target. `site`: makes a place for them of a directory that does not exist yet.
    pub fn run<S: Site<Action = A>>(
        &mut self,
        round: u32,
        targets: &[BenchTarget],
        steps: &Steps,
        site: impl Fn(PathBuf) -> S,
    ) {
        let threads = self.threads;
        let turn = if round == WARM_UP { "warm-up".to_owned() } else { format!("round {round}") };
        let base = |target: &BenchTarget| target.dir.join(format!("{round}-{threads}"));
        let mut sites: Vec<S> = targets.iter().map(|target| site(base(target).join("0"))).collect();
        for (n, (row, outcomes)) in self.rows.iter_mut().enumerate() {
            outcomes.resize(targets.len(), Outcome::default());
            for at in turns(round, targets.len()) {
                let (target, outcome) = (&targets[at], &mut outcomes[at]);
                if outcome.error.is_none() {
                    let what = format!("{} ({threads}) in {}, {turn}", row.name, target.name);
                    match measure(&row.action, &mut sites[at], target, (steps, &what)) {
                        Ok(figures) if round != WARM_UP => outcome.rounds.push(figures),
                        Ok(_) => {}
                        Err(error) => {
                            outcome.error = Some(format!("{error:#}"));
                            // The next row must not trip over what this one has left half done.
                            sites[at] = site(base(target).join((n + 1).to_string()));
                        }
                    }
                }
                steps.done();
            }
        }
        steps.now("removing files");
        for target in targets {
            let _ = std::fs::remove_dir_all(base(target)); // what stays goes with the target
        }
    }

    /// The cells of all rows.
    pub fn cells(&self, targets: &[BenchTarget]) -> Vec<Cell> {
        let names = || targets.iter().map(|target| target.name.as_str());
        let of_row = |(row, outcomes): &(&Row<A>, Vec<Outcome>)| {
            cells::of_row((row.name, self.threads, row.unit), names().zip(outcomes))
        };
        self.rows.iter().flat_map(of_row).collect()
    }
}

/// The order of the targets in a round: what one still does in the background hits another one in the next round.
fn turns(round: u32, targets: usize) -> Vec<usize> {
    let order = 0..targets;
    if round.is_multiple_of(2) { order.rev().collect() } else { order.collect() }
}

fn measure<S: Site>(
    action: &S::Action,
    site: &mut S,
    target: &BenchTarget,
    (steps, what): (&Steps, &str),
) -> Result<Figures> {
    steps.now(format!("preparing {what}"));
    site.prepare(action)?;
    steps.now(what);
    let before = target.servers.used();
    let sample = site.measure(action)?;
    Ok(Figures::new(&sample, target.servers.used_since(&before)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cpu::Servers, row::Sample};
    use anyhow::bail;
    use std::{cell::RefCell, rc::Rc, time::Instant};

    const ROWS: &[Row<&str>] = &[
        Row { name: "make", unit: "ops/s", action: "make" },
        Row { name: "link", unit: "ops/s", action: "link" },
        Row { name: "remove", unit: "ops/s", action: "remove" },
    ];

    /// Notes what is done, by directory. The one of `b` knows no links.
    struct NotingSite {
        dir: PathBuf,
        done: Rc<RefCell<Vec<String>>>,
    }

    impl Site for NotingSite {
        type Action = &'static str;
        fn prepare(&mut self, action: &&'static str) -> Result<()> {
            self.done.borrow_mut().push(format!("{} for {action}", self.dir.display()));
            Ok(())
        }
        #[allow(clippy::disallowed_methods)] // a sample has a beginning
        fn measure(&mut self, action: &&'static str) -> Result<Sample> {
            if *action == "link" && self.dir.starts_with("/b") {
                bail!("no links");
            }
            Ok(Sample::whole(1.0, Instant::now()))
        }
    }

    fn target(name: &str) -> BenchTarget {
        BenchTarget { name: name.into(), dir: format!("/{name}/no such directory").into(), servers: Servers::default() }
    }

    #[test]
    fn only_rows_that_were_chosen_run_and_all_take_their_turn() {
        let (targets, steps) = ([target("a"), target("b")], Steps::begin(8));
        let done = Rc::new(RefCell::new(Vec::new()));
        let mut group = RowGroup::new(ROWS, "m", 4);
        assert_eq!((group.count(), group.actions().copied().collect::<Vec<_>>()), (2, vec!["make", "remove"]));
        for round in [WARM_UP, 1] {
            group.run(round, &targets, &steps, |dir| NotingSite { dir, done: done.clone() });
        }
        let noted = [(0, "make", "ba"), (0, "remove", "ba"), (1, "make", "ab"), (1, "remove", "ab")].map(|all| {
            let (round, action, names) = all;
            names.chars().map(|name| format!("/{name}/no such directory/{round}-4/0 for {action}")).collect::<Vec<_>>()
        });
        assert_eq!(*done.borrow(), noted.concat());
        assert!(group.cells(&targets).iter().all(|cell| cell.rate > 0.0 && cell.threads == 4));
    }

    #[test]
    fn a_row_that_cannot_run_somewhere_says_why_and_the_others_go_on() {
        let (targets, steps) = ([target("a"), target("b")], Steps::begin(12));
        let done = Rc::new(RefCell::new(Vec::new()));
        let mut group = RowGroup::new(ROWS, "", 1);
        for round in [1, 2] {
            group.run(round, &targets, &steps, |dir| NotingSite { dir, done: done.clone() });
        }
        let cells = group.cells(&targets);
        let errors: Vec<_> = cells.iter().map(|cell| cell.error.as_deref()).collect();
        assert_eq!(errors, [None, None, None, Some("no links"), None, None]);
        let in_b = |text: &&String| text.starts_with("/b/");
        let done = done.borrow();
        let tries = done.iter().filter(in_b).filter(|text| text.ends_with("link")).count();
        assert_eq!(tries, 1, "it is not tried again");
        assert!(done.contains(&"/b/no such directory/1-1/2 for remove".to_owned()), "in a fresh directory: {done:?}");
    }
}
