"""Reads the body of an HTTP request, whole or as a form, with a limit on how long the client may stall."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from typing import Final, TypeVar

from aiohttp import BodyPartReader, HttpVersion11, MultipartReader, web
from aiohttp.http import HttpProcessingError

from dds.primitives.units import KIB
from dds.s3.calls.call import Form
from dds.s3.core.errors import S3Error, invalid_argument
from dds.s3.core.payload import incomplete_body

T = TypeVar("T")
FORM_FIELDS_MAX: Final = 200
FORM_FIELDS_BYTES_MAX: Final = 64 * KIB  # of all fields before the file
FORM_CHUNK_BYTES: Final = 256 * KIB


class RequestBody:
    def __init__(self, http: web.BaseRequest, stalled_s: float) -> None:
        self._http, self._stalled_s = http, stalled_s

    async def chunks(self) -> AsyncIterator[bytes]:
        await self._read(self._ask_for_it())
        while not self._http.content.at_eof():
            yield await self._read(self._http.content.readany())

    async def form(self) -> Form:
        """Reads up to the file. As in S3, fields after it are ignored."""
        if self._http.content_type != "multipart/form-data":
            raise S3Error("PreconditionFailed", "A POST to a bucket must have the type multipart/form-data.")
        await self._read(self._ask_for_it())
        reader = await self._read(self._http.multipart())
        fields, size = dict[str, str](), 0
        for _ in range(FORM_FIELDS_MAX):
            part = await self._read(reader.next())
            if not isinstance(part, BodyPartReader):
                raise invalid_argument("file", "", "The form must have a field named 'file'.")
            if (name := (part.name or "").lower()) == "file":
                return Form(fields, _text(part.filename or ""), self._file(reader, part))
            value = bytearray()
            while not part.at_eof() and size + len(name) + len(value) <= FORM_FIELDS_BYTES_MAX:
                value += await self._read(part.read_chunk())
            if (size := size + len(name) + len(value)) > FORM_FIELDS_BYTES_MAX:
                break
            if name in fields:
                raise invalid_argument(_text(name), "", "The form has this field twice.")
            fields[_text(name)] = _text(value.decode(errors="surrogateescape"))
        message = f"A form may have {FORM_FIELDS_MAX} fields with {FORM_FIELDS_BYTES_MAX} bytes before its file."
        raise S3Error("MaxPostPreDataLengthExceededError", message)

    async def _file(self, reader: MultipartReader, part: BodyPartReader) -> AsyncIterator[bytes]:
        while not part.at_eof():
            yield await self._read(part.read_chunk(FORM_CHUNK_BYTES))
        await self._read(reader.next())  # fails if what ended the file only begins like the boundary

    async def _ask_for_it(self) -> None:
        http = self._http
        if http.headers.get("Expect", "").lower() == "100-continue" and http.version == HttpVersion11:
            await http.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            http.writer.output_size = 0  # aiohttp must not take this for the response

    async def _read(self, reading: Awaitable[T]) -> T:
        try:
            async with asyncio.timeout(self._stalled_s):
                return await reading
        except TimeoutError:
            raise S3Error("RequestTimeout", f"No data arrived for {self._stalled_s:g} seconds.") from None
        except ConnectionError, HttpProcessingError, web.RequestPayloadError:
            raise incomplete_body() from None
        except ValueError, RuntimeError, AssertionError:  # of the multipart reader
            raise S3Error("MalformedPOSTRequest", "The body is not well-formed multipart/form-data.") from None


def _text(text: str) -> str:
    try:
        text.encode()
    except UnicodeError:
        raise S3Error("MalformedPOSTRequest", "The names and values of a form must be UTF-8.") from None
    return text
