// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The main SDK header. Includes everything needed to write an actor: messages, Context, Transaction, Query,
/// addresses and the state containers.
///
///     struct Counter {
///       static constexpr auto name = "counter";
///       using Accepts = lockstep::Accepts<Add>;
///       std::int64_t total = 0;
///       void on(const Add& m, lockstep::Context& cx) { cx.reply<Total>(total += m.amount()); }
///     };

#include "lockstep/access.hpp"
#include "lockstep/actor_index.hpp"
#include "lockstep/address.hpp"
#include "lockstep/array.hpp"
#include "lockstep/context.hpp"
#include "lockstep/exemption.hpp"
#include "lockstep/fields.hpp"
#include "lockstep/fixed.hpp"
#include "lockstep/fixed_string.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/hosted.hpp"
#include "lockstep/invariants.hpp"
#include "lockstep/map.hpp"
#include "lockstep/metrics.hpp"
#include "lockstep/migrate.hpp"
#include "lockstep/optional.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/prefetch.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/set.hpp"
#include "lockstep/state_view.hpp"
#include "lockstep/stream.hpp"
#include "lockstep/string.hpp"
#include "lockstep/table.hpp"
#include "lockstep/transaction.hpp"
#include "lockstep/trap.hpp"
#include "lockstep/vector.hpp"

#ifdef LOCKSTEP_HAS_UNCHECKED_FLATBUFFERS
#warning \
    "lockstep: NDEBUG has removed the bounds checks of messages, so replicas could differ; include this header before FlatBuffers"
#endif
