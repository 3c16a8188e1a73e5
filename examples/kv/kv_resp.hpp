// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Translates Redis commands to actor messages, and actor replies to RESP. Runs on the client network thread.

#include <lockstep/resp.hpp>

namespace kv {

/// Supports GET SET SETEX PSETEX SETNX GETSET DEL UNLINK EXISTS INCR DECR INCRBY DECRBY MGET MSET EXPIRE PEXPIRE
/// PERSIST TTL PTTL DBSIZE FLUSHDB. The codec handles connection commands such as PING and SELECT.
extern const lockstep::resp::Application resp_application;

}  // namespace kv
