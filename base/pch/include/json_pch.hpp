// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the cold code that uses JSON. Its templates cost each unit three more seconds.

#include "cold_pch.hpp"

// The order matters: the extern templates must precede their first use.
#include <nlohmann/json.hpp>

#ifdef LOCKSTEP_UNITY_BUILD
#include "replay/core/replayer.hpp"
#endif
