# SPDX-License-Identifier: Apache-2.0
subdir('bank')
subdir('kv')
subdir('matching_engine')
subdir('outbox')
