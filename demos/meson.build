# SPDX-License-Identifier: Apache-2.0
# The programs that each demo runs. ./dev demo builds these targets.
alias_target('demo', bank)
alias_target('disaster_demo', bank)
alias_target('divergence_demo', cards, cards_fixed)
alias_target('exchange_demo', matching_engine, typescript)
alias_target('explore_demo', broker)
if box2d_dep.found()
  alias_target('game_demo', game, typescript)
endif
alias_target('groups_demo', regions)
alias_target('upgrade_demo', ledgers, ledger_client)
