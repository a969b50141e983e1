"""An invoice number belongs to the customer who received it."""

import time
from concurrent.futures import ThreadPoolExecutor

from huton.testing import simulate


@simulate
def test_each_confirmed_invoice_is_listed(cluster):
    client = cluster.serve("app:app")
    confirmed = []

    def customer(name):
        for _ in range(2):
            while (response := client.post("/invoices", params={"customer": name})).is_server_error:
                time.sleep(0.5)
            confirmed.append({"number": response.raise_for_status().json(), "customer": name})

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(customer, ["ann", "bob", "eve"]))

    cluster.heal()
    cluster.sleep(10)
    listed = client.get("/invoices").raise_for_status().json()
    assert [invoice for invoice in confirmed if invoice not in listed] == []
