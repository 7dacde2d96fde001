"""Record what an application does outside its process: one module per library that is watched."""
