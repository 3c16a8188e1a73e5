// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Translates Redis commands to actor messages, and actor replies to RESP. Runs on the client network thread.

#include "examples/kv/redis/resp.hpp"

namespace kv {

/// examples/kv/README.md lists the supported commands.
extern const lockstep::resp::Application resp_application;

}  // namespace kv
