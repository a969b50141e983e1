"""Transfers must not create or destroy credits."""

import time
from concurrent.futures import ThreadPoolExecutor

from huton.testing import simulate


@simulate
def test_the_total_balance_is_constant(cluster):
    cluster.bucket("wallets").set_many({"ann": b"100", "bob": b"100", "eve": b"100"})
    client = cluster.serve("app:app")

    def transfer(source, target):
        for amount in (10, 25):
            query = {"source": source, "target": target, "amount": amount}
            while (response := client.post("/transfers", params=query)).is_server_error:
                time.sleep(0.5)
            assert response.status_code in (200, 409)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(transfer, ["ann", "bob", "eve"], ["bob", "eve", "ann"]))

    cluster.heal()
    cluster.sleep(10)
    assert sum(client.get("/wallets").raise_for_status().json().values()) == 300
