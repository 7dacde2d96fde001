"""Process supervision for `up`: the supervisor and its restart policy, the embedded broker and the console."""
