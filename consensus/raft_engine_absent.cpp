// SPDX-License-Identifier: Apache-2.0
#include "consensus/raft_engine.hpp"

namespace lockstep::consensus {

Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& /*options*/) {
  return fail(ErrorCode::unsupported,
              "cannot start a cluster: this program was built without libraft; rebuild with ./dev and libraft >= 0.22");
}

}  // namespace lockstep::consensus
