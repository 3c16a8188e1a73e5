# SPDX-License-Identifier: Apache-2.0
executable('balances', 'balances.cpp', wallets_messages, custom_target('balances_messages', input: 'balances.fbs', kwargs: compile_schema),
  dependencies: [bank_dep, tools_dep, actor_pch_dep], build_by_default: false)
