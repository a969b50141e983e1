"""A first program on trio with the default settings, which the checks of other operating systems run."""

import trio

import huton


async def main() -> None:
    async with huton.open("data/one") as node:
        users = node.bucket("users", codec="json")
        await users.set("ada", {"year": 1815})
        print(await users.get("ada"))


if __name__ == "__main__":
    trio.run(main)
