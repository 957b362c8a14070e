# Completion of kvd for bash. Without a match, bash completes file names.
_kvd() {
    # bash splits words at "=", so the whole word comes from the line.
    local line=${COMP_LINE:0:COMP_POINT} option=$3 entry words=
    local word=${line##* }
    if [[ $word == -*=* ]]; then
        option=${word%%=*} word=${word#*=}
    fi
    case $option in
    "$1") words='completion config help init join man recover restore up version' ;;
    completion) words='bash fish zsh' ;;
    config) words='check show' ;;
    esac
    case ${COMP_WORDS[1]}$word in
    init-*) words='--address --arbiter --ca-cert --ca-key --foreground --peers --token-file' ;;
    recover-*) words='--address --check --foreground --identity --token-file --yes' ;;
    up-*) words='--address --arbiter --ca-cert --ca-key --identity --peers --restore' ;;
    restore-*) words='--address --check --foreground --identity --time --token-file' ;;
    join-*) words='--address --arbiter --foreground --token --token-file' ;;
    esac
    for entry in @OPTIONS@; do
        if [[ $word == -* ]]; then
            words+=" --${entry%=*}"
        elif [[ --$entry == "$option"=* ]]; then
            words=${entry#*=}
        fi
    done
    mapfile -t COMPREPLY < <(compgen -W "${words//,/ }" -- "$word")
}
complete -o default -F _kvd kvd
