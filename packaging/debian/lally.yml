# Settings of the lally service. All settings and their defaults:
# /usr/share/doc/lally/configuration.md. After a change: systemctl restart lally

# The service can only write there. For another directory, run "systemctl edit lally" and add ReadWritePaths=.
data_dir: /var/lib/lally

# For a cache. By default, a full node refuses writes.
#eviction: allkeys-lru

# For a cluster. By default, the node runs alone and listens on the loopback interface only.
#bind: 0.0.0.0
#seed_node:
#  - db-1.internal:50071
#  - db-2.internal:50071
#read_quorum: majority
#write_quorum: majority
