// SPDX-License-Identifier: Apache-2.0
/// The precompiled header of the commands and the unit tests. The JSON library costs each unit three more seconds.

#include "cold_pch.hpp"

// The order matters: the extern templates must precede their first use.
#include <nlohmann/json.hpp>
