# SPDX-License-Identifier: Apache-2.0
customer = executable('customer', 'customer.cpp', dependencies: [bank_dep, clients_dep, actors_dep, fmt_dep, pch_dep])
# Watches a leader die: in ./dev demo and ./dev bench cluster.
witness = executable('witness', 'witness.cpp', dependencies: [bank_dep, clients_dep, actors_dep, fmt_dep, pch_dep])
# Customers of a cluster that write a history, for cluster_rounds.py.
teller = executable('teller', 'teller.cpp', dependencies: [bank_dep, clients_dep, actors_dep, fmt_dep, dependency('threads'), pch_dep])
