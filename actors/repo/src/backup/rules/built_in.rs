//! The parts of a policy's default exclusions that patterns cannot express.

/// The default exclusions among the rules of one path section in a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefaultExclusions {
    /// The patterns that are defaults.
    pub patterns: Vec<String>,
    /// The directories that are stored although a pattern excludes their contents.
    pub skeletons: Vec<SkeletonShape>,
    /// Whether the layers of Docker and containerd are excluded wherever they are found.
    pub docker_layers: bool,
    /// Whether the layers of Podman are excluded wherever they are found.
    pub podman_layers: bool,
}

/// The part of an excluded directory that a restored system needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkeletonShape {
    /// The pattern that excludes the directory.
    pub pattern: &'static str,
    /// The levels of subdirectories that are stored, without their files.
    pub depth: usize,
    /// The subdirectories that are stored with their files.
    pub stored_in_full: &'static [&'static str],
}
