"""`relay.py ADDRESS PORT SOCKET`: joins a port that pods can reach to the Unix socket of a server on loopback."""

import asyncio
import sys


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65_536):
        writer.write(data)
        await writer.drain()
    writer.close()


async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    other_reader, other_writer = await asyncio.open_unix_connection(sys.argv[3])
    await asyncio.gather(copy(reader, other_writer), copy(other_reader, writer), return_exceptions=True)


async def main() -> None:
    await (await asyncio.start_server(relay, sys.argv[1], int(sys.argv[2]))).serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
