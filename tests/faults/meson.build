# SPDX-License-Identifier: Apache-2.0
# Campaigns: what a journal must keep under faults, as programs that count cases. A part of them runs in the suite, all
# of them by torture.sh.
campaign_lib = static_library('campaign', 'campaign.cpp', 'invariants.cpp', dependencies: [journal_dep, fakes_dep, pch_dep])
campaign_dep = declare_dependency(link_with: campaign_lib, dependencies: [journal_dep, fakes_dep])

campaigns = {
  'crash_states': [],
  'crash_steps': ['scenarios.cpp', 'snapshot_scenarios.cpp'],
  'corruption': [],
  'random_faults': [],
}
foreach name, more : campaigns
  test(name, executable(name, name + '.cpp', more, dependencies: [campaign_dep, pch_dep]), args: '--short', suite: 'faults', timeout: 600)
endforeach
test('cases', find_program('python3'), args: [files('check_cases.py'), meson.project_source_root()], suite: 'faults')
test('torture', find_program('torture_test.sh'), suite: 'faults')
