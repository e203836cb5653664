"""Calls of earlier releases, translated for today's code. DDS itself makes none of them.

`dds.moved` installs them in modules that are imported by an old name. Other modules have a hook from
`dds.primitives._forwarding`. A function whose first argument is `self` becomes a method of that class.
"""
