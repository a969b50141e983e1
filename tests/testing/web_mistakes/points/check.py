"""Each order earns its points once."""

import time
from concurrent.futures import ThreadPoolExecutor

from huton.testing import simulate


@simulate
def test_the_points_match_the_orders(cluster):
    client = cluster.serve("app:app")

    def order(number):
        body = {"id": f"order-{number}", "cents": 1000}
        while (response := client.post("/customers/ann/orders", json=body)).is_server_error:
            time.sleep(0.5)
        assert response.status_code == 201

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(order, range(6)))

    cluster.heal()
    cluster.sleep(10)
    assert client.get("/customers/ann").json() == {"points": 60}
