#compdef kvd
# Completion of kvd for zsh, as a file in fpath or sourced.
_kvd() {
    local entry
    local -a specs=('1:command:(completion config help init join man recover restore up version)')
    case $words[2] in
    completion) specs+=('2:shell:(bash fish zsh)') ;;
    config) specs+=('2:command:(check show)') ;;
    init) specs+=(--address=:address: --arbiter --ca-{cert,key}=:file:_files --foreground --peers=:addresses: --token-file=:file:_files) ;;
    recover) specs+=(--address=:address: --check --foreground --{identity,token-file}=:file:_files --yes) ;;
    up) specs+=(--address=:address: --arbiter --{ca-cert,ca-key,identity,restore}=:file:_files --peers=:addresses:) ;;
    restore) specs+=(2:backup:_files --address=:address: --check --foreground --identity=:file:_files --time=:time: --token-file=:file:_files) ;;
    join) specs+=(2:member:_hosts --address=:address: --arbiter --foreground --token=:token: --token-file=:file:_files) ;;
    esac
    for entry in @OPTIONS@; do
        case $entry in
        *=) specs+=("--${entry}:value:_files") ;;
        *=*) specs+=("--${entry%=*}=:value:(${${entry#*=}//,/ })") ;;
        *) specs+=("--$entry") ;;
        esac
    done
    _arguments $specs
}
if [[ $funcstack[1] == _kvd ]]; then _kvd "$@"; else compdef _kvd kvd; fi
