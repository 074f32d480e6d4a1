use super::*;

/// A single test, because the switches are global.
#[test]
fn nothing_happens_until_it_is_switched_on_and_never_without_debug_assertions() {
    let rare = Point::ALL[0];
    assert!(!buggify(rare));
    assert_eq!(reached(), Vec::new());

    enable_buggify(7, |point| if point == rare { ALWAYS_PPM } else { 0 });
    sometimes("tested");
    assert_eq!(buggify(rare), LIVE);
    assert!(!buggify(Point::ALL[1]));
    assert_eq!(reached(), if LIVE { vec![("tested", 1)] } else { Vec::new() });

    let draws = |seed| {
        enable_buggify(seed, |_| ALWAYS_PPM / 4);
        (0..1000).map(|_| buggify(rare)).collect::<Vec<_>>()
    };
    let yes = draws(1).into_iter().filter(|yes| *yes).count();
    assert!(if LIVE { (200..300).contains(&yes) } else { yes == 0 }, "{yes}");
    assert_eq!(draws(1), draws(1));
    assert_eq!(draws(1) != draws(2), LIVE);
}

#[test]
fn point_names_round_trip_and_paths_are_unique() {
    assert!(Point::ALL.iter().all(|point| Point::of_name(point.name()) == Some(*point)));
    assert_eq!(Point::of_name("nonsense"), None);
    let mut paths = PATHS.to_vec();
    paths.sort_unstable();
    paths.dedup();
    assert_eq!(paths.len(), PATHS.len());
}

#[test]
fn limit_shrinks_only_on_request_and_never_grows() {
    assert_eq!(limit(Limit::PackBytes, 100), 100);
    shrink_limits(|limit| (limit == Limit::PackBytes).then_some(10));
    assert_eq!(limit(Limit::PackBytes, 100), if LIVE { 10 } else { 100 });
    assert_eq!((limit(Limit::PackBytes, 5), limit(Limit::BatchBytes, 100)), (5, 100));
}
