// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Translates Redis commands to actor messages, and actor replies to RESP. Runs on the client network thread.

#include <lockstep/resp.hpp>

namespace kv {

/// docs/reference/redis.md lists the supported commands.
extern const lockstep::resp::Application resp_application;

}  // namespace kv
