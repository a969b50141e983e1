"""Each acknowledged webhook leaves a payment record."""

import time
from concurrent.futures import ThreadPoolExecutor

from huton.testing import simulate


@simulate
def test_each_payment_is_recorded(cluster):
    client = cluster.serve("app:application")

    def deliver(number):
        event = {"id": f"event-{number}", "order": f"order-{number}", "cents": 500}
        while (response := client.post("/webhook", json=event)).is_server_error:
            time.sleep(0.5)
        assert response.status_code == 200

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(deliver, [1, 1, 2, 3, 2, 4]))

    cluster.heal()
    cluster.sleep(10)
    assert client.get("/payments").json() == {f"order-{number}": 500 for number in (1, 2, 3, 4)}
