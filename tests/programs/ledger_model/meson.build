# SPDX-License-Identifier: Apache-2.0
ledger_model = executable('ledger_model', 'ledger_model.cpp', dependencies: [ledger_example_dep, clients_dep, actors_dep, actor_pch_dep])
