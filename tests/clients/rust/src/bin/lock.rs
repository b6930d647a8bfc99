//! Holds the lock `report` until it is killed: see `check_libraries` in `../../../run_languages.py`.

use etcd_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoint = std::env::args().nth(1).expect("an endpoint");
    Client::connect([endpoint], None).await?.lock("report", None).await?;
    println!("holding");
    std::future::pending().await
}
