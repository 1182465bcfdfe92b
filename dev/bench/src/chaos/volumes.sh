# Waits until its input ends, and then removes all that `volumes.rs` has mounted below $1. Each line
# of the input is the id of the server's process, or empty while none runs.
server=
while read -r line; do server=$line; done

# A process that waits for a disk cannot end.
for volume in "$1"/volumes/*; do
    kill -s CONT "$(cat "$volume/model/1.img.pid")"
    fsfreeze --unfreeze "$volume/d1"
done 2>/dev/null
[ -z "$server" ] || kill -s KILL "$server" 2>/dev/null

# A loop device and the process behind it end with the last file that is open there.
for disk in "$1"/disks/*; do umount --lazy "$disk"; done 2>/dev/null
for volume in "$1"/volumes/*; do
    umount --lazy "$volume/d1"
    umount --lazy "$volume/model/1"
done 2>/dev/null

! grep -F " $1/" /proc/self/mounts >&2 && rm -rf "$1/volumes"
