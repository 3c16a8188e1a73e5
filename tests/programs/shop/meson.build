# SPDX-License-Identifier: Apache-2.0
shop_messages = custom_target('shop_messages', input: 'shop.fbs', kwargs: compile_schema)
shop = executable('shop', 'shop.cpp', shop_messages, dependencies: [tools_dep, cold_pch_dep], override_options: cold_code)
