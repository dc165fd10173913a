"""The replicas of one tablet server, from their creation to their removal.

    files           finds, creates and removes replicas on disk, safely across crashes
    replica         one replica's state, and the steps between states
    incoming_copy   downloads a replica from a peer
    backoff         whether and when a failed replica is reopened
    manager         which transition may begin, and in which order replicas are bootstrapped
    offline         deletes replicas of a stopped server
"""
