"""A confirmed price change appears in the next quote."""

import time
from concurrent.futures import ThreadPoolExecutor

from huton.testing import simulate


@simulate
def test_a_quote_uses_the_current_price(cluster):
    cluster.bucket("prices").set_many({"tea": b"100", "rice": b"100"})
    client = cluster.serve("app:app")

    def send(method, product, **options):
        while (response := client.request(method, f"/products/{product}", **options)).is_server_error:
            time.sleep(0.5)
        return response.raise_for_status()

    def manager(product):
        for net in (200, 300):
            send("GET", product)
            send("PUT", product, json={"net": net})
            assert send("GET", product).json()["net"] == net

    def shopper(product):
        for _ in range(3):
            send("GET", product)

    with ThreadPoolExecutor(4) as pool:
        for task in [pool.submit(role, product) for role in (manager, shopper) for product in ("tea", "rice")]:
            task.result()
