# SPDX-License-Identifier: Apache-2.0
subdir('bank')
subdir('kafka')
subdir('kv')
subdir('matching_engine')
subdir('outbox')
subdir('tpcc')
