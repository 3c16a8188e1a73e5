// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Includes Abseil's hash tables in a way that suits all its versions. See docs/reference/libraries.md.

#include <cstdint>  // Debian 12's Abseil omits it.

#ifdef __clang__
#include <absl/container/flat_hash_map.h>
#else
#pragma GCC push_options
#pragma GCC optimize("delete-null-pointer-checks")
#include <absl/container/flat_hash_map.h>
#pragma GCC pop_options
#endif
