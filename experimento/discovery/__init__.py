"""Write an experiment file from a curl command, by watching what the request does in a running application."""
