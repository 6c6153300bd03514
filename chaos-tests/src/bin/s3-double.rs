//! The S3 server of the quick tier, which needs no Go. It takes the place of versitygw, and therefore its arguments:
//! `s3-double --port ADDRESS posix DIRECTORY`.

use anyhow::{Result, bail};
use fusefs_chaos_tests::s3double::{BUCKET, S3Double};
use fusefs_data_path::object::DirStore;
use std::{path::Path, sync::Arc};

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ["--port", address, "posix", directory] = arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] else {
        bail!("usage: s3-double --port ADDRESS posix DIRECTORY");
    };
    let store = DirStore::open(&Path::new(directory).join(BUCKET))?;
    let _server = S3Double::start(Arc::new(store), address).await?;
    std::future::pending().await
}
