"""The scripts that `coord completion` prints.

Each passes the line up to the cursor, and then the whole line. The answer's first line is `files`, `directories`,
`words`, or `folders` if some words end in a slash. Each further line has a word, and perhaps a tab and a description.
Users save these scripts, so later releases must keep to that.

The words may be anybody's keys. They must never reach `eval`, `compgen -W` or an unquoted expansion of bash.
"""

from __future__ import annotations

from typing import Final

_BASH: Final = r"""_coord_completion() {
    local answer
    mapfile -t answer < <(
        _COORD_COMPLETE=bash command "${1/#\~/$HOME}" "${COMP_LINE:0:COMP_POINT}" "$COMP_LINE" "$2" \
            2>/dev/null </dev/null
    )
    COMPREPLY=("${answer[@]:1}")
    case ${answer[0]-} in
        files) compopt -o default ;;
        directories) compopt -o dirnames ;;
        folders) compopt -o nospace ;;
    esac 2>/dev/null
    return 0
}

complete -F _coord_completion coord
"""

_ZSH: Final = r"""#compdef coord

_coord_completion() {
    local -a answer described plain expl
    local before=$compstate[nmatches]
    answer=("${(@f)$(
        _COORD_COMPLETE=zsh command coord "${(j: :)words[1,CURRENT]}" "${(j: :)words}" 2>/dev/null </dev/null
    )}")
    case $answer[1] in
        files) compset -P 1 '--*='; _files ;;
        directories) compset -P 1 '--*='; _files -/ ;;
        *)
            described=(${(M)answer[2,-1]:#*$'\t'*})
            described=(${described/$'\t'/:})
            plain=(${answer[2,-1]:#*$'\t'*})
            _describe coord described
            _wanted values expl coord compadd -S '' -- ${(M)plain:#*/}
            _wanted values expl coord compadd -- ${plain:#*/}
            ;;
    esac
    (( compstate[nmatches] > before ))
}

if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _coord_completion "$@"
else
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit -D -i }
    compdef _coord_completion coord
fi
"""

_FISH: Final = r"""function __coord_has_words
    command -q coord; or return 1
    set -l line (commandline -cp | string collect) (commandline -p | string collect)
    set -g __coord_answer (_COORD_COMPLETE=fish command coord $line 2>/dev/null </dev/null)
    not contains -- "$__coord_answer[1]" files directories
end

# Where the condition fails, fish completes file names.
complete --command coord --erase
complete --command coord --condition __coord_has_words --no-files --arguments '$__coord_answer[2..-1]'
"""

SCRIPTS: Final = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}
