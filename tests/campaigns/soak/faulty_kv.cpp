// SPDX-License-Identifier: Apache-2.0

/// The program of the soak: the key-value store, and an actor that fails on request.

#include <lockstep/run.hpp>

#include "kv.hpp"
#include "kv_resp.hpp"
#include "tests/programs/poison/faulty.hpp"

int main(int argc, char** argv) {
  return lockstep::run<kv::Database, poison::Faulty>(argc, argv, {.resp = lockstep::resp::serve(kv::resp_application)});
}
