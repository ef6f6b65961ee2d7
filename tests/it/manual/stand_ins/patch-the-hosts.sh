# shellcheck shell=bash
# A host of the development cluster reboots: its members shut down, it loses its network and its processes, and it boots.
# The file `down` tells the test's clients which address to avoid, as a load balancer would know.
ssh() {
    local host=${1#root@} state=$BALSA_DIR/patching
    case $2 in
    cat) cat "$state/$host" 2>/dev/null || echo first ;;
    *reboot*)
        echo "$host" >"$state/down"
        sleep 1
        touch "$state/stopping"
        balsa dev kill "$host" --signal TERM --dir "$BALSA_DIR"
        balsa dev kill "${host/worker/master}" --signal TERM --dir "$BALSA_DIR"
        while pgrep -f "worker --config $BALSA_DIR/nodes/$host/" >/dev/null; do sleep 0.2; done
        rm "$state/stopping"
        balsa dev crash "$host" --dir "$BALSA_DIR"
        sleep 5
        balsa dev start "$host" --dir "$BALSA_DIR"
        date +%s%N >"$state/$host"
        ;;
    *) return 1 ;;
    esac
}
