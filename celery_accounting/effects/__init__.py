"""Record what an application does outside its process.

`hooks` passes each library to its watcher, a module such as `smtp`. The watcher wraps the library
with `patching`, and describes each call as an `Intent`. `recorder` writes it in the format of
`record`, with the line of code from `origin` and the task from `runs`. `digests` and `targets` keep
the application's values out of the file.
"""
