# SPDX-License-Identifier: Apache-2.0
subdir('accounts')
subdir('bank')
subdir('game')
subdir('kv')
subdir('matching_engine')
subdir('outbox')
subdir('tpcc')
subdir('venue')
