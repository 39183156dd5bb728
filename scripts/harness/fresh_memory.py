"""Memory that a virtual machine has not used for a while comes from its host page by page, at microseconds each. Servers that keep a log take more
of it than others, which says nothing about them."""

import mmap

PAGE_BYTES = 4096


def use_memory(size: int) -> None:
    """Uses so many bytes and gives them back, so that whoever is measured next finds them ready."""
    pages = size // PAGE_BYTES + 1
    with mmap.mmap(-1, pages * PAGE_BYTES) as memory:
        memory[::PAGE_BYTES] = b"x" * pages
